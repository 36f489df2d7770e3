package hostnet

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

// A finding about a full or lossy table includes the fix, and eventually clears.
func TestProblems(t *testing.T) {
	var log strings.Builder
	h := newHost(Config{Log: slog.New(slog.NewTextHandler(&log, nil))})
	take(h, hostfacts.State{Tracking: Tracking{Entries: 799, Limit: 1000, Collided: 5, Dropped: 5}}) // from before the start
	if log.Len() > 0 {
		t.Errorf("all is well, and the log has %s", log.String())
	}
	for range 2 {
		take(h, hostfacts.State{Tracking: Tracking{Entries: 800, Limit: 1000, Collided: 7, Dropped: 5}})
	}
	for _, want := range []string{"80 % full, with 800 of 1000", "sysctl -w net.netfilter.nf_conntrack_max=2000", "2 packets were dropped because two connections got the same port", "--random-fully"} {
		if strings.Count(log.String(), want) != 1 {
			t.Errorf("the log has %q not once:\n%s", want, log.String())
		}
	}
	if p := take(h, hostfacts.State{Tracking: Tracking{Entries: 800, Limit: 1000, Collided: 7, Dropped: 5}}); p["conntrack_full"].Lost || !p["conntrack_collided"].Lost || len(p) != 2 {
		t.Errorf("the problems are %v", p)
	}
	if p := take(h, hostfacts.State{Tracking: Tracking{Entries: 1, Limit: 1000, Collided: 7, Dropped: 5}}); p["conntrack_full"].Problem != "" {
		t.Errorf("the table has room again, and the problems are %v", p)
	}
}

// take returns the findings after a reading, by check.
func take(h *Host, now hostfacts.State) map[string]Finding {
	out := map[string]Finding{}
	_, all := h.tables.take(now)
	for _, f := range all {
		out[f.Check] = f
	}
	return out
}
