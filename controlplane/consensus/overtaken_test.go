package consensus

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// Begin implements Beginner.
func (r *registers) Begin(*OvertakenError) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.data, r.order = nil, nil
}

// One manager's disk is rolled back while the only other up-to-date manager is partitioned. The commits in between are
// lost, but all managers converge, with or without snapshots of the lost entries.
func TestOldDisk(t *testing.T) {
	for name, retention := range map[string]Retention{
		"log": {}, "snapshots": {Threshold: 4, Trailing: 1000, Interval: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inTime(t, func(t *testing.T) {
				c := newCluster(t, 3, func(cfg *Config) { cfg.Retention = retention })
				c.start()
				c.set("k", "first")
				first := c.awaitLeader()
				back, away := c.others()[0], c.others()[1]
				for _, n := range c.nodes {
					c.await("the first value everywhere", func() bool { return n.fsm.get("k") == "first" })
				}
				c.kill(back)
				old := copyDir(t, back.dir)
				if err := c.open(back); err != nil {
					t.Fatal(err)
				}
				c.kill(away)
				for i := range 20 {
					c.set("lost", fmt.Sprint(i))
				}
				time.Sleep(time.Second) // time for snapshots
				c.await("the last value", func() bool { return first.fsm.get("lost") == "19" })

				c.kill(back)
				c.net.split([]string{first.address}, []string{back.address, away.address}, true)
				back.dir = old
				for _, n := range []*node{back, away} {
					if err := c.open(n); err != nil {
						t.Fatal(err)
					}
				}
				c.await("another leader", func() bool { return back.raft.IsLeader() || away.raft.IsLeader() })
				c.await("the end of the first leader", func() bool { return !first.raft.IsLeader() })
				c.set("k", "second")
				c.net.split([]string{first.address}, []string{back.address, away.address}, false)

				c.await("the same state everywhere", func() bool {
					want := back.fsm.history()
					return len(want) == 2 && slices.Equal(want, away.fsm.history()) && slices.Equal(want, first.fsm.history())
				})
				c.await("all managers to take part", func() bool { return first.raft.Err() == nil })
				c.set("k", "third")
				c.await("the next value everywhere", func() bool {
					return first.fsm.get("k") == "third" && away.fsm.get("k") == "third" && back.fsm.get("k") == "third"
				})
			})
		})
	}
}
