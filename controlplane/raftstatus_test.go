package controlplane

import (
	"fmt"
	"testing"
)

// A manager whose Raft has failed, for example with a full disk, forwards its proposals. All nodes report its failure
// and which manager is down.
func TestManagerWithoutRaft(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.host(), s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		a.voters(a, b, c)
		working := func(h *host, want map[string]bool) {
			t.Helper()
			h.until("the status of the managers", func() error {
				st, err := h.Raft(h.ctx())
				if err != nil {
					return err
				}
				got := map[string]bool{}
				for _, x := range st.Servers {
					got[x.ID] = x.Trouble == ""
				}
				if fmt.Sprint(got) != fmt.Sprint(want) {
					return fmt.Errorf("%v, want %v: %+v", got, want, st)
				}
				return nil
			})
		}
		for _, h := range []*host{a, b, c, w} {
			working(h, map[string]bool{a.id(): true, b.id(): true, c.id(): true})
		}
		if err := b.raft().Raft.Stop(b.ctx()); err != nil {
			t.Fatal(err)
		}
		for _, h := range []*host{a, b, w} {
			working(h, map[string]bool{a.id(): true, b.id(): false, c.id(): true})
		}
		if index := b.propose(network("blue", 1)).Index; b.Tables().Index() < index {
			t.Error("its copy does not show what it proposed")
		}
		lost := c.id()
		c.halt()
		working(w, map[string]bool{a.id(): true, b.id(): false, lost: false})
	})
}
