package controlplane

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
)

// Other nodes adopt a node's new gossip address immediately.
func TestGossipOfANewAddress(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c := s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Worker, a)
		at := func(h *host, want netip.Addr) {
			t.Helper()
			h.until("the address in the gossip", func() error {
				for _, x := range h.member.Load().peers.Gossip().Members() {
					if x.NodeID == b.id() && x.State == gossip.Alive && x.Addr.Addr() == want {
						return nil
					}
				}
				return fmt.Errorf("b is not at %v", want)
			})
		}
		at(c, b.addr)
		s.next++
		s.base[3] = s.next
		other := netip.AddrFrom4(s.base) // where nobody answers, so that the old one has to stay
		b.propose(update(&statev1.UpdateNode{Id: b.id(), Addresses: []string{other.String(), b.addr.String()}}))
		at(a, other)
		at(c, other)
	})
}
