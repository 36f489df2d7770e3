package controlplane

import (
	"net/netip"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/wire"
)

// Simulation replaces the host's network in tests, because real sockets do not work in virtual time.
type Simulation struct {
	Control wire.Network
	Gossip  func(at netip.AddrPort) (memberlist.Transport, error)
	Timing  gossip.Timing
	Rules   uint32 // highest cluster version that the node advertises; 0 = state.RulesVersion
}

func (s *Simulation) network() *wire.Network {
	if s == nil {
		return nil
	}
	return &s.Control
}
