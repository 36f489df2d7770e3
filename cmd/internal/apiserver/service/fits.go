package service

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep"
)

// narrow is a path with the overlay MTU that it allows.
type narrow struct {
	leaves mtu.OverlayMTU
	splits bool   // the path may split datagrams, so it carries the minimum MTU of IPv6
	path   string // description for messages
}

// fits refuses an MTU for a network if the path from this node to another one does not carry it, and names the
// narrowest path. Nodes that cannot be reached now, and paths that are still being searched, are ignored.
func (s *Service) fits(want uint32, encrypted bool) error {
	if want == 0 {
		return nil
	}
	var worst *narrow
	paths, nodes := s.agent.Paths()
	byPeer := make(map[netip.Addr]*vtep.PathStatus, len(paths))
	for i := range paths {
		byPeer[paths[i].Peer] = &paths[i]
	}
	for _, n := range s.cp.Tables().Nodes() {
		p := s.leaves(n, nodes[n.Id], byPeer)
		if p == nil {
			continue
		}
		if encrypted {
			p.leaves -= mtu.SealLen
		}
		if p.splits {
			p.leaves = max(p.leaves, mtu.MinIPv6)
		}
		if uint32(p.leaves) < want && (worst == nil || p.leaves < worst.leaves) {
			worst = p
		}
	}
	if worst == nil {
		return nil
	}
	return api.Errorf(api.Invalid, "mtu",
		"%d does not fit: %s, which leaves %d; choose at most that, or leave it out to have it derived", want, worst.path, worst.leaves)
}

// maxTight limits how many paths tight lists.
const maxTight = 3

// tight describes the paths from this node whose MTU is below their device's MTU or below 1500.
func (s *Service) tight() []string {
	paths, _ := s.agent.Paths()
	const ethernet = 1500 // the MTU that users expect
	var out []string
	for _, p := range paths {
		var found string
		switch {
		case p.Problem != "" || p.TLS || !agent.Reachable(&p):
			continue
		case p.Relay.IsValid() && int(p.PathMTU) == int(p.UnderlayMTU):
			continue // it carries as much as the path to the relay
		case p.Learned == vtep.LearnedProbe && p.Settled && int(p.PathMTU) < int(p.UnderlayMTU):
			found = fmt.Sprintf("the path to %v carries packets of %d bytes, of the %d that %s sends",
				cmp.Or(p.Remote, p.Peer), p.PathMTU, p.UnderlayMTU, p.Device)
		case p.UnderlayMTU < ethernet:
			found = fmt.Sprintf("%s sends packets of at most %d bytes to %v", p.Device, p.UnderlayMTU, cmp.Or(p.Remote, p.Peer))
		default:
			continue
		}
		out = append(out, fmt.Sprintf("%s, which leaves %d to the overlay; interfaces adjust automatically", found, p.OverlayMTU))
	}
	if more := len(out) - maxTight; more > 0 {
		out = append(out[:maxTight], fmt.Sprintf("%d more such paths: overlayctl mtu shows all", more))
	}
	return out
}

// leaves returns the overlay MTU of the path to a node, or nil if it is uncertain.
func (s *Service) leaves(n *statev1.Node, configured vtep.Node, paths map[netip.Addr]*vtep.PathStatus) *narrow {
	if !configured.Address.IsValid() { // it is this node, or it cannot be reached from here
		return nil
	}
	p := paths[configured.Address]
	if p == nil {
		return s.routeLeaves(n.Name, configured.Candidates)
	}
	switch {
	case p.Problem != "" || !agent.Reachable(p):
		return nil
	case p.Learned == vtep.LearnedProbe && p.Settled:
		return &narrow{p.OverlayMTU, p.Splits, fmt.Sprintf("the path to node %s at %v has a measured MTU of %d bytes",
			n.Name, cmp.Or(p.Remote, p.Peer), p.PathMTU)}
	}
	return deviceLeaves(n.Name, cmp.Or(p.Remote, p.Peer), p.Device, p.UnderlayMTU, p.Splits)
}

// routeLeaves returns the MTU of the route to a node that the VTEP does not probe because there are many. It uses the
// first address with a route.
func (s *Service) routeLeaves(name string, candidates []netip.Addr) *narrow {
	for _, to := range candidates {
		if r, err := s.agent.Route(to); err == nil {
			return deviceLeaves(name, to, r.Device, mtu.UnderlayMTU(r.MTU), false)
		}
	}
	return nil
}

func deviceLeaves(name string, to netip.Addr, device string, most mtu.UnderlayMTU, splits bool) *narrow {
	m, err := mtu.OverlayOf(mtu.PathMTU(most), mtu.FamilyOf(to))
	if err != nil {
		return nil // the MTU is unknown, or so small that it is already logged
	}
	return &narrow{m, splits, fmt.Sprintf("the route to node %s at %v by %s sends packets of at most %d bytes", name, to, device, most)}
}
