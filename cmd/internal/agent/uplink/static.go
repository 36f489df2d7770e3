package uplink

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// pins holds, for each peer of a static network that has had a route, the tunnel that it is reached by. The link is zero for a
// peer that is not behind a tunnel. Static networks have no data directory, so the pins last as long as the process.
type pins map[netip.Addr]link

// follow pins a peer to the tunnel of its first route, or to the tunnel whose subnet it is in.
func (p pins) follow(h *host, peers []netip.Addr) {
	for _, peer := range peers {
		d, _ := h.towards(netip.Addr{}, peer)
		if d == nil {
			continue
		}
		pin, known := p[peer]
		renamed := pin.Kind == d.Kind && h.named(pin.Name) == nil
		inSubnet := !pin.Tunnel && d.onLink(peer)
		switch {
		case d.Tunnel && (!known || renamed || inSubnet):
			p[peer] = d.link
		case !known:
			p[peer] = link{}
		}
	}
}

// extend adds the static peers to the scope of a cluster's node, which is nil outside a cluster.
func (p pins) extend(s *route.Scope, peers []netip.Addr) *route.Scope {
	var out route.Scope
	if s != nil {
		out.Interfaces = slices.Clone(s.Interfaces)
	}
	for _, peer := range peers {
		if pin := p[peer]; pin.Tunnel {
			out.Interfaces = append(out.Interfaces, pin.Name)
		} else {
			out.Exempt = append(out.Exempt, peer)
		}
	}
	if s == nil && len(out.Interfaces) == 0 {
		return nil
	}
	out.Interfaces = out.Devices()
	return &out
}
