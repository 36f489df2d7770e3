package uplink

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// corrected replaces a record that was derived from the default route while the operator's network was down, once that network is up.
func corrected(h *host, r record, c controlplane.Choice, configured []netip.Addr) record {
	if !c.Derived || !r.Allowed.IsZero() {
		return r
	}
	for _, a := range r.Missing {
		if d := h.holding(a); d != nil && slices.Contains(c.Stated, a) && r.isOtherNetwork(d, a) {
			return first(h, c, []netip.Addr{a}, configured)
		}
	}
	if d := specific(h, r.Awaited); d != nil && r.isOtherNetwork(d, r.Awaited) {
		if i := slices.IndexFunc(d.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() == r.Awaited.Is4() }); i >= 0 {
			c.Toward = r.Awaited
			return first(h, c, []netip.Addr{d.Addresses[i].Addr()}, configured)
		}
	}
	return r
}

// isOtherNetwork reports whether d is a tunnel, or has a subnet around a that the record lacks. An interface that only holds a
// floating IP is neither.
func (r *record) isOtherNetwork(d *device, a netip.Addr) bool {
	alreadyCovers := func(l link) bool { return !l.Learned && (l.Name == d.Name || !d.Tunnel && l.onLink(a)) }
	if !d.carries() || slices.ContainsFunc(r.Links, alreadyCovers) {
		return false
	}
	return d.Tunnel || slices.ContainsFunc(d.Addresses, func(p netip.Prefix) bool { return p.Contains(a) && !p.IsSingleIP() })
}

// specific returns the interface that leads to an address by a route other than the default route, or nil.
func specific(h *host, a netip.Addr) *device {
	if !a.IsValid() {
		return nil
	}
	if d, to := h.towards(netip.Addr{}, a); d != nil && !route.IsDefault(to.Dst) {
		return d
	}
	return nil
}

// await notes the address of a node if only the default route leads there, because its network may be down. A node that has a
// tunnel or an address of the operator's choice keeps its record.
func (r *record) await(h *host, node netip.Addr) {
	chosen := slices.ContainsFunc(r.Links, func(l link) bool { return l.Tunnel || slices.ContainsFunc(r.Stated, l.has) })
	if !chosen && specific(h, node) == nil {
		r.Awaited = node
	}
}

// nearest returns the first of the nodes' addresses that this host has, or has a specific route to, or else the zero Addr.
func nearest(h *host, nodes []netip.Addr) netip.Addr {
	for _, a := range nodes {
		if !a.IsLoopback() && (h.holding(a) != nil || specific(h, a) != nil) {
			return a
		}
	}
	return netip.Addr{}
}

// keepManagers adds the interface that leads to the managers to an inherited record, if the node joined through a NIC on which no
// manager advertises an address. The earlier release sent by that interface all along. A node on a tunnel stays there.
func (r *record) keepManagers(h *host, joined netip.Addr, managers []netip.Addr) {
	recorded := func(a netip.Addr) bool {
		d, _ := h.towards(netip.Addr{}, a)
		return d != nil && slices.ContainsFunc(r.Links, func(l link) bool { return l.Name == d.Name })
	}
	if len(managers) == 0 {
		return
	}
	joinedByRecordedLink := specific(h, joined) != nil && recorded(joined)
	onTunnel := slices.ContainsFunc(r.Links, func(l link) bool { return l.Tunnel })
	if !joinedByRecordedLink || slices.ContainsFunc(managers, recorded) || onTunnel {
		return
	}
	if d, _ := h.towards(netip.Addr{}, managers[0]); d != nil && d.carries() {
		r.add(d, true)
	}
}
