package controlplane

import (
	"errors"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// A node reports its statistics to others under its own name.
func TestFigures(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		b.join("b", a.init("a").Worker, a)
		a.until("the other node", func() error {
			if len(a.Tables().Nodes()) < 2 {
				return errors.New("it is not known yet")
			}
			return nil
		})
		ask := func() []*overlaydv1.Figures {
			t.Helper()
			out, err := a.Figures(a.ctx())
			if err != nil {
				t.Fatal(err)
			}
			return out
		}
		if got := ask(); len(got) != 0 {
			t.Errorf("nobody counts on the other node, and it says %v", got)
		}
		b.SetFigures(func() *overlaydv1.Figures {
			return &overlaydv1.Figures{NodeId: "a", DropsByReason: map[string]uint64{"x": 1}}
		})
		self, _ := b.Self()
		if got := ask(); len(got) != 1 || got[0].NodeId != self || got[0].DropsByReason["x"] != 1 {
			t.Errorf("the other node says %v", got)
		}
		b.halt()
		if got := ask(); len(got) != 0 {
			t.Errorf("the other node is gone, and says %v", got)
		}
	})
}
