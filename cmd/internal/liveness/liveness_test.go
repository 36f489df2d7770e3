package liveness

import (
	"fmt"
	"os"
	"syscall"
	"testing"
)

func TestStates(t *testing.T) {
	results := map[rune]error{'r': syscall.ECONNREFUSED, 't': os.ErrDeadlineExceeded}
	for _, c := range []struct {
		what         string
		gossip       bool
		probes, want string // . is an answer; the digits are States
	}{
		{"a restart", true, ".rr.", "0000"},
		{"a lossy path", true, ".tt.tt", "000000"},
		{"a power cut", true, ".ttt.", "00020"},
		{"the daemon stops, then the host", true, ".rrrtrttt", "000111112"},
		{"a firewall between workers", true, "ttttrrrr", "00000000"},
		{"dead before this daemon started", false, "t.", "20"},
	} {
		m, got := Monitor{Gossip: func() map[string]bool { return map[string]bool{"n": c.gossip} }}, ""
		for _, p := range c.probes {
			m.record("n", results[p])
			got += fmt.Sprintf("%d", m.State("n"))
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.what, got, c.want)
		}
	}
}
