package liveness

import (
	"fmt"
	"os"
	"syscall"
	"testing"
)

func TestStates(t *testing.T) {
	alive := map[string]bool{"n": true}
	results := map[rune]error{'r': syscall.ECONNREFUSED, 't': os.ErrDeadlineExceeded}
	for _, c := range []struct {
		what         string
		gossip       map[string]bool
		probes, want string // . is an answer; the digits are States
	}{
		{"a restart", alive, ".rr.", "0000"},
		{"a lossy path", alive, ".tt.tt", "000000"},
		{"a power cut", alive, ".ttt.", "00020"},
		{"the daemon stops, then the host", alive, ".rrrtrttt", "000111112"},
		{"a firewall between workers", alive, "ttttrrrr", "00000000"},
		{"dead before this daemon started", map[string]bool{"n": false}, "t.", "20"},
		{"the same, before gossip says so", nil, "ttt", "002"},
	} {
		m, got := Monitor{Gossip: func() map[string]bool { return c.gossip }}, ""
		for _, p := range c.probes {
			m.record("n", results[p])
			got += fmt.Sprintf("%d", m.State("n"))
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.what, got, c.want)
		}
	}
}
