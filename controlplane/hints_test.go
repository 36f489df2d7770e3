package controlplane

import (
	"errors"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

func (h *host) hint(managers ...*host) {
	var hints []*overlaydv1.NodeHint
	for _, m := range managers {
		hints = append(hints, &overlaydv1.NodeHint{Id: m.id(), Address: m.addr.String(), Manager: true})
	}
	if err := h.SetHints(hints); err != nil {
		h.t.Fatal(err)
	}
}

func TestHintsAfterAllNodesMove(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.host(), s.host(), s.host(), s.host()
		tokens, all := a.init("a"), []*host{a, b, c, w}
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		outsider := s.host() // it stays, and gets no hints
		outsider.join("outsider", tokens.Worker, a)
		a.voters(a, b, c)
		a.at(append(all, outsider)...)
		for _, h := range all {
			h.halt()
		}
		for _, h := range all {
			unused := s.host()
			unused.halt()
			h.moveTo(unused.addr)
		}
		for _, h := range all {
			h.hint(a, b, c)
		}
		a.at(append(all, outsider)...)
	})
}

// A node that returns after all others were replaced catches up, or learns that it was removed.
func TestHintsOfUnknownManagers(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		old, next, kept, removed := s.host(), s.host(), s.host(), s.host()
		tokens := old.init("old")
		kept.join("kept", tokens.Worker, old)
		removed.join("removed", tokens.Worker, old)
		id := removed.id()
		kept.halt()
		removed.halt()
		next.join("next", tokens.Manager, old)
		old.voters(old, next)
		next.propose(&statev1.Command{Kind: &statev1.Command_RemoveNode{RemoveNode: &statev1.RemoveNode{Id: id}}})
		next.propose(update(&statev1.UpdateNode{Id: old.id(), Role: worker}))
		next.voters(next)
		old.halt()
		for _, h := range []*host{kept, removed} {
			h.moveTo(h.addr)
			h.hint(next)
		}
		kept.at(kept, next)
		removed.until("the node to leave", func() error {
			if id, _ := removed.Self(); id != "" {
				return errors.New("it is still a member")
			}
			return nil
		})
	})
}

func TestInvalidHints(t *testing.T) {
	for _, address := range []string{"", "h1", "192.0.2.1:7789", "::", "224.0.0.1", "fe80::1%eth0"} {
		if new(Node).SetHints([]*overlaydv1.NodeHint{{Id: "a", Address: address}}) == nil {
			t.Errorf("%q is accepted", address)
		}
	}
}
