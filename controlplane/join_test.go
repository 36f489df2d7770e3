package controlplane

import (
	"net"
	"strings"
	"testing"
)

// A failed join reports the cause and the fix.
func TestJoinSaysWhatToDo(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c := s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		for remote, want := range map[string]string{
			c.addr.String():           "nothing listens there",
			b.addr.String() + ":7789": "that host is a worker",
		} {
			if _, err := c.Join(c.ctx(), tokens.Worker, []string{remote}, c.options("c")); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("through %s: %v, which does not say %q", remote, err, want)
			}
		}
		if err := withAdvice("h1:7789", &net.DNSError{Name: "h1"}); !strings.Contains(err.Error(), "the name h1 cannot be resolved") {
			t.Error(err)
		}
		if _, err := c.Join(c.ctx(), tokens.Worker, []string{a.addr.String()}, c.options("c")); err != nil {
			t.Errorf("without a port: %v", err)
		}
	})
}
