package consensus

import (
	"bytes"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

// rollbackWarnings counts the log lines about a manager that has lost entries.
type rollbackWarnings struct{ atomic.Int32 }

func (w *rollbackWarnings) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("lost log entries that it had confirmed")) {
		w.Add(1)
	}
	return len(line), nil
}

// A demoted manager deletes its log. That is no rollback, even if the same leader adds it again.
func TestOnlyAMemberCanLoseEntries(t *testing.T) {
	for _, wasRemoved := range []bool{true, false} {
		inTime(t, func(t *testing.T) {
			var warnings rollbackWarnings
			c := newCluster(t, 3, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(&warnings, nil)) })
			c.start()
			leader, emptied := c.awaitLeader().raft, c.others()[0]
			awaitValue := func(value string) {
				c.set("k", value)
				c.await("value on the follower", func() bool { return emptied.fsm.get("k") == value })
			}
			awaitValue("before")

			if wasRemoved {
				if err := leader.Remove(c.ctx(), emptied.id); err != nil {
					t.Fatal(err)
				}
			}
			c.kill(emptied)
			time.Sleep(time.Second) // virtual; its last answers arrive
			if err := os.RemoveAll(emptied.dir); err != nil {
				t.Fatal(err)
			}
			// This also updates the address of a member, which must keep its record.
			if err := leader.AddNonvoter(c.ctx(), emptied.id, emptied.address); err != nil {
				t.Fatal(err)
			}
			if err := c.open(emptied); err != nil {
				t.Fatal(err)
			}
			awaitValue("after")

			if warned := warnings.Load() > 0; warned == wasRemoved {
				t.Errorf("removed first: %v, warned of a rollback: %v", wasRemoved, warned)
			}
		})
	}
}
