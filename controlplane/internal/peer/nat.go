package peer

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// BehindNAT reports whether the state marks this node as behind NAT. Until the replica has the node, the mark of the join counts.
func (d *Directory) BehindNAT() bool {
	if behind, exists := d.Replica.BehindNAT(d.Self.ID); exists {
		return behind
	}
	return d.Self.BehindNAT
}

// Advertised returns the address under which this node gossips.
func (d *Directory) Advertised() netip.Addr {
	if d.BehindNAT() {
		return state.Placeholder(d.Self.ID)
	}
	return d.Addresses()[0]
}

func throughHubs(n *statev1.Node, port uint32) string {
	return netip.AddrPortFrom(state.Placeholder(n.Id), uint16(port)).String()
}

// callAddresses is Controls, followed by the ways that may work if those do not.
func (d *Directory) callAddresses(n *statev1.Node) []string {
	out := d.Controls(n)
	if !n.BehindNat && d.HasHubs != nil && d.HasHubs() {
		return append(d.withoutOwn(out, d.Self.ControlPort), throughHubs(n, n.ControlPort))
	}
	if !n.BehindNat || !d.BehindNAT() {
		return out
	}
	// The two may share a LAN, and then need no hub.
	own := d.Addresses()
	for _, a := range state.Addresses(n) {
		if !slices.Contains(own, a) {
			out = append(out, netip.AddrPortFrom(a, uint16(n.ControlPort)).String())
		}
	}
	return out
}

// GossipAddresses returns the addresses of a node's gossip port. A node behind NAT also uses the hubs, because other workers may have
// addresses that only the managers reach.
func (d *Directory) GossipAddresses(n *statev1.Node) []string {
	out := d.Ports(n, n.GetGossipPort())
	if n != nil && !n.BehindNat && d.BehindNAT() {
		out = append(d.withoutOwn(out, d.Self.GossipPort), throughHubs(n, n.GossipPort))
	}
	return out
}

// withoutOwn removes this node's own port from the addresses of another. If this node is behind NAT, one at another site may have its
// private address.
func (d *Directory) withoutOwn(addresses []string, port uint16) []string {
	if !d.BehindNAT() {
		return addresses
	}
	own := d.Addresses()
	return slices.DeleteFunc(addresses, func(address string) bool {
		at, err := netip.ParseAddrPort(address)
		return err == nil && at.Port() == port && slices.Contains(own, at.Addr())
	})
}
