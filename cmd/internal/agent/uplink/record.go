package uplink

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// record is the content of underlay.json. Earlier releases ignore the file.
type record struct {
	Node string `json:"node"` // ID; "" = the node is still joining
	// Stated is controlplane.Choice.Stated. If the two differ, an earlier release has changed the node's addresses.
	Stated  []netip.Addr  `json:"stated,omitempty"`
	Allowed route.Allowed `json:"allowed,omitzero"` // replaces the fields below
	Links   []link        `json:"links,omitempty"`
	Routes  []path        `json:"routes,omitempty"`
	Missing []netip.Addr  `json:"missing,omitempty"` // addresses that the operator named and no interface has had yet
	// Awaited is the address of a node that only the default route led to when the links were recorded. See corrected.
	Awaited netip.Addr `json:"awaited,omitzero"`
	// ByDefault has the addresses of nodes that a default route of the allowed underlay has led to. See isOtherUplink.
	ByDefault []netip.Addr `json:"by_default,omitempty"`
}

// path is a route that led to a node by an allowed interface.
type path struct {
	route.Key
	Tunnel string `json:"tunnel,omitempty"` // see link.tunnelKind
}

// add records an interface, unless it is nil or recorded already.
func (r *record) add(d *device, learned bool) {
	if d != nil && !slices.ContainsFunc(r.Links, func(l link) bool { return l.Name == d.Name }) {
		l := d.link
		l.Learned = learned
		r.Links = append(r.Links, l)
	}
}

// first returns the record of a node with these addresses. configured are those of underlay.addresses. The record has no links
// if the host lacks the addresses.
func first(h *host, c controlplane.Choice, addresses, configured []netip.Addr) record {
	r := record{Stated: c.Stated}
	if len(addresses) == 0 {
		return r
	}
	named := slices.Concat(c.Stated, configured)
	own := h.holding(addresses[0])
	switch {
	case own == nil || own.Tunnel || len(c.Stated) > 0 || c.Toward.IsValid():
	case !c.Derived: // the first release did not store the choice
		named = append(named, addresses...)
	case slices.ContainsFunc(h.defaults()[own], func(p netip.Prefix) bool { return p.Bits() == 0 }):
		named = append(named, addresses...) // the operator named nothing, so the default routes of both families are the underlay
	}
	if own == nil && (len(c.Stated) == 0 || c.Derived) {
		return r
	}
	for _, a := range slices.Concat(addresses[:1], named) {
		r.addHolders(h, a)
	}
	if own == nil || own.Tunnel {
		return r
	}
	for _, floating := range r.Missing { // the provider forwards it to the interface that leads to it
		if d, _ := h.towards(netip.Addr{}, floating); d != nil && slices.Contains(c.Stated, floating) {
			r.add(d, true)
		}
	}
	return r
}

// addHolders adds the interface that has an address, and the others in its subnet, because the kernel may send by any of them.
// If no interface has the address, it is recorded as missing.
func (r *record) addHolders(h *host, a netip.Addr) {
	holder := h.holding(a)
	if holder == nil && !slices.Contains(r.Missing, a) {
		r.Missing = append(r.Missing, a)
	}
	r.add(holder, false)
	if holder == nil || !holder.carries() {
		return
	}
	for _, d := range h.devices {
		if d.tunnelKind() == holder.tunnelKind() && d.onLink(a) && holder.onLink(addressNear(d, a)) {
			r.add(d, false)
		}
	}
}

// addressNear returns the address of d whose subnet contains a.
func addressNear(d *device, a netip.Addr) netip.Addr {
	return d.Addresses[slices.IndexFunc(d.Addresses, func(p netip.Prefix) bool { return p.Contains(a) })].Addr()
}

// inherited returns the record of a node that joined with an earlier release. Such a release followed the default route when a VPN
// went down, so the first of the derived addresses is not always the one that the operator chose.
func inherited(h *host, c controlplane.Choice, addresses, configured []netip.Addr) record {
	if !c.Derived || len(addresses) == 0 {
		return first(h, c, addresses, configured)
	}
	joinedBy, own := specific(h, c.Toward), h.holding(addresses[0])
	switch {
	case own == nil: // renumbered on the same network, or the interface is down
		own = h.find(func(d *device) bool { return d.onLink(addresses[0]) || d.onLink(c.Toward) })
	case joinedBy != nil && joinedBy != own && !own.Tunnel && len(h.defaults()[own]) > 0:
		own = joinedBy
	default:
		r := first(h, c, addresses, configured)
		r.await(h, c.Toward)
		return r
	}
	if own == nil || len(own.Addresses) == 0 {
		return record{Stated: c.Stated}
	}
	return first(h, c, []netip.Addr{own.Addresses[0].Addr()}, configured)
}
