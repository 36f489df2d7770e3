package service

import (
	"context"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/reach"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// BehindNAT returns the address of a NAT router through which the managers cannot reach this host, or the zero Addr. That is also
// the result for a node that is marked as behind NAT, which needs no incoming connections.
func (s *Service) BehindNAT(ctx context.Context) netip.Addr { return s.cp.BehindNAT(ctx, s.hasAddress) }

// ReachHost is a host that follows whether its node is reachable.
type ReachHost interface {
	Reach() *reach.Follower
}

// reach returns nil if the host is no ReachHost.
func (s *Service) reach() *reach.Follower {
	if host, able := s.host.(ReachHost); able {
		return host.Reach()
	}
	return nil
}

// relayWords has the values of Node.relay in the API.
var relayWords = map[statev1.Relay]string{statev1.Relay_RELAY_ON: api.RelayOn, statev1.Relay_RELAY_OFF: api.RelayOff}

func relayOf(word string) statev1.Relay {
	switch word {
	case api.RelayOn:
		return statev1.Relay_RELAY_ON
	case api.RelayOff:
		return statev1.Relay_RELAY_OFF
	}
	return statev1.Relay_RELAY_UNSPECIFIED
}

// relays returns the IDs of the nodes that forward frames.
func (s *Service) relays() []string {
	hubs, relays := s.cp.Tables().HubIDs()
	return hubs[:relays]
}

// setReach adds the NAT and relay settings of a request to the command u for the node n. It leaves out those that the node has already,
// because they would raise the cluster version for nothing.
func (s *Service) setReach(ctx context.Context, u *statev1.UpdateNode, n *statev1.Node, req *overlaydv1.UpdateNodeRequest) {
	if relay := relayOf(req.Relay); req.Relay != "" && relay != n.Relay {
		u.Relay = &relay
	}
	if req.BehindNat != nil {
		if *req.BehindNat != n.BehindNat {
			u.BehindNat = req.BehindNat
		}
		if self, _ := s.cp.Self(); *req.BehindNat && n.Id == self && s.reach() != nil {
			s.reach().Confirm()
		}
		return
	}
	// An operator who advertises the router's address forwards its ports.
	if n.BehindNat && len(u.Addresses) > 0 && slices.Contains(u.Addresses, s.cp.SeenAs(ctx).String()) {
		u.BehindNat = new(false)
	}
}
