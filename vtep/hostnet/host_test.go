package hostnet

import (
	"log/slog"
	"strings"
	"testing"
)

func TestCounts(t *testing.T) {
	got := parseCounts("entries  clashres found drop early_drop insert_failed\n0000000a  1 2 00000003 4 10\n0000000a  1 2 ffffffff 4 10\n")
	if got["drop"] != 3+0xffffffff || got["early_drop"] != 8 || got["insert_failed"] != 32 {
		t.Errorf("read %v", got)
	}
}

func FuzzCounts(f *testing.F) {
	f.Add("entries drop\n00000001 00000002\n")
	f.Fuzz(func(_ *testing.T, text string) { parseCounts(text) })
}

// A finding about a full or lossy table includes the fix, and eventually clears.
func TestProblems(t *testing.T) {
	var log strings.Builder
	h := newHost(Config{Log: slog.New(slog.NewTextHandler(&log, nil))})
	h.take(&counts{tracking: Tracking{Entries: 799, Limit: 1000, Collided: 5, Dropped: 5}}) // from before the start
	if log.Len() > 0 {
		t.Errorf("all is well, and the log has %s", log.String())
	}
	for range 2 {
		h.take(&counts{tracking: Tracking{Entries: 800, Limit: 1000, Collided: 7, Dropped: 5}})
	}
	for _, want := range []string{"80 % full, with 800 of 1000", "sysctl -w net.netfilter.nf_conntrack_max=2000", "2 packets were dropped because two connections got the same port", "--random-fully"} {
		if strings.Count(log.String(), want) != 1 {
			t.Errorf("the log has %q not once:\n%s", want, log.String())
		}
	}
	if p := h.take(&counts{tracking: Tracking{Entries: 800, Limit: 1000, Collided: 7, Dropped: 5}}); p[full].Lost || !p[collided].Lost || len(p) != 2 {
		t.Errorf("the problems are %v", p)
	}
	if p := h.take(&counts{tracking: Tracking{Entries: 1, Limit: 1000, Collided: 7, Dropped: 5}}); p[full].Problem != "" {
		t.Errorf("the table has room again, and the problems are %v", p)
	}
}
