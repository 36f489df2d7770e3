package uplink

import (
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// follow returns the record after a change of the host or the nodes, and its scope. nodes has the first address of each other
// node, and joined is the address that this node joined through.
func follow(h *host, r record, nodes []netip.Addr, joined netip.Addr) (record, *route.Scope) {
	if !r.Allowed.IsZero() {
		return r, listed(h, r.Allowed)
	}
	links := r.Links
	r.Links = nil
	for _, l := range links {
		d := identify(h, &l)
		if d == nil {
			d = &device{link: l}
		} else if len(d.Addresses) == 0 {
			d = &device{link: d.link}
			d.Addresses = l.Addresses
		}
		r.add(d, l.Learned)
	}
	r.Missing = slices.DeleteFunc(slices.Clone(r.Missing), func(a netip.Addr) bool {
		r.add(h.holding(a), false)
		return h.holding(a) != nil
	})
	leadsToNoNode := func(p path) bool { return len(nodes) > 0 && !slices.ContainsFunc(nodes, p.Dst.Contains) }
	r.Routes = slices.DeleteFunc(slices.Clone(r.Routes), leadsToNoNode)
	scope := recorded(h, &r)
	for len(r.Links) > 0 && learn(h, &r, scope, nodes, joined) {
		scope = recorded(h, &r)
	}
	return r, scope
}

// identify returns the interface that a link has become, or nil. An interface that merely gets an address in the same subnet is
// not that link.
func identify(h *host, l *link) *device {
	named := h.named(l.Name)
	nameMoved := named == nil || named.MAC != l.MAC // NICs can swap names at boot
	knownByMAC := l.MAC != "" && (l.Kind == "device" || l.Kind == "veth")
	if nameMoved && knownByMAC {
		if d := h.find(func(d *device) bool { return d.MAC == l.MAC && d.Kind == l.Kind && d.master == 0 }); d != nil {
			return d
		}
	}
	if named != nil && slices.ContainsFunc(named.Addresses, func(p netip.Prefix) bool { return l.onLink(p.Addr()) }) {
		return named
	}
	successor := h.find(func(d *device) bool {
		kept := slices.ContainsFunc(d.Addresses, func(p netip.Prefix) bool { return l.has(p.Addr()) })
		foreign := slices.ContainsFunc(d.Addresses, func(p netip.Prefix) bool { return !l.onLink(p.Addr()) })
		return kept && !foreign && d.tunnelKind() == l.tunnelKind() && d.carries() == l.carries()
	})
	if successor != nil {
		return successor
	}
	if named != nil && len(named.Addresses) == 0 && !l.Tunnel { // it may have become a port of a bridge or a bond
		if master := h.at(named.master); master != nil && len(master.Addresses) > 0 {
			return master
		}
	}
	return named
}

// recorded returns the scope of a record: its links, and the interfaces that back them up on a recorded route.
func recorded(h *host, r *record) *route.Scope {
	s := new(route.Scope)
	for _, l := range r.carriers() {
		s.Interfaces = append(s.Interfaces, l.Name)
	}
	paths := map[netip.Prefix][]path{}
	for _, p := range r.Routes {
		paths[p.Dst] = append(paths[p.Dst], p)
	}
	if len(paths) > 0 {
		for _, e := range h.routes(func(to netip.Prefix) bool { return paths[to] != nil }) {
			for _, d := range forwarders(h, e) {
				if slices.ContainsFunc(paths[e.Dst], func(p path) bool { return p.backedBy(d, e.Table) }) {
					s.Interfaces = append(s.Interfaces, d.Name)
				}
			}
		}
	}
	return withVRFs(h, s)
}

// backedBy reports whether an interface with a route to the same destination may stand in for p. Only a tunnel of the same kind
// stands in for a tunnel. The main table stands in for no other, because policy routing falls back to it.
func (p path) backedBy(d *device, table int) bool {
	return (p.Tunnel == "" || p.Tunnel == d.tunnelKind()) && (p.Table == table || p.Table == unix.RT_TABLE_MAIN)
}

// forwarders returns the interfaces of a route. An on-link route has none: it may lead to another network with the same prefix.
func forwarders(h *host, e route.Entry) (devices []*device) {
	for _, hop := range e.Hops {
		forwards := hop.Gateway || len(e.Hops) > 1 || route.IsDefault(e.Dst)
		if d := h.at(hop.Index); d != nil && d.carries() && forwards {
			devices = append(devices, d)
		}
	}
	return devices
}

// learn records the routes to nodes, and reports whether it has added any. It never accepts a route that is less specific than a
// recorded one, because the kernel falls back to those when an interface goes down.
func learn(h *host, r *record, s *route.Scope, nodes []netip.Addr, joined netip.Addr) (added bool) {
	l := learner{host: h, record: r, scope: s, joined: joined, defaults: sync.OnceValue(h.defaults), routes: map[route.Key][]route.Entry{}}
	for _, node := range nodes {
		src := r.source(h, node)
		if !src.IsValid() {
			continue
		}
		d, to := h.towards(src, node)
		if d == nil || !d.carries() || to.Dst.Bits() <= r.covers(node) {
			continue
		}
		if !s.Allows(d.Name, node) {
			d = l.replaceOrAllow(d, to, node)
		}
		if d != nil {
			r.Routes = append(r.Routes, path{to, d.tunnelKind()})
			added = true
		}
	}
	return added
}

// learner holds the arguments of one call of learn, and caches the routes that it reads.
type learner struct {
	host     *host
	record   *record
	scope    *route.Scope
	joined   netip.Addr // the address through which this node joined
	defaults func() map[*device][]netip.Prefix
	routes   map[route.Key][]route.Entry
}

// replaceOrAllow handles a route to a node that leaves by d, which is outside the allowed underlay. It returns an allowed interface of
// an equal route, or d after adding it to the record, or nil if the route must not be used.
func (l *learner) replaceOrAllow(d *device, to route.Key, node netip.Addr) *device {
	entries := l.entries(to)
	unbound, _ := l.host.towards(netip.Addr{}, node)
	bySource := unbound != d // a routing rule for this node's address selects d
	var alternatives []*device
	for _, e := range entries {
		equal := forwarders(l.host, e)
		alternatives = append(alternatives, equal...)
		if slices.Contains(equal, d) && slices.Contains(equal, unbound) {
			bySource = false // the two are next hops of one multipath route
		}
	}
	for _, other := range alternatives {
		if l.scope.Allows(other.Name, node) {
			return other
		}
	}
	if !l.record.admits(d) {
		return nil
	}
	// An interface with a default route may lead to the internet. It is added only if the operator chose it, or there is no other.
	chosen := node == l.joined || bySource
	if !chosen && len(l.record.carriers()) > 0 && len(l.defaults()[d]) > 0 {
		return nil
	}
	l.record.add(d, true)
	return d
}

// entries returns the host's routes with a key.
func (l *learner) entries(key route.Key) []route.Entry {
	if l.routes[key] == nil {
		sameDestination := l.host.routes(func(p netip.Prefix) bool { return p == key.Dst })
		l.routes[key] = slices.DeleteFunc(sameDestination, func(e route.Entry) bool { return e.Key != key })
	}
	return l.routes[key]
}

// carriers returns the links that packets can leave by. There is none at first if the node's address is on a loopback interface.
func (r *record) carriers() []link {
	return slices.DeleteFunc(slices.Clone(r.Links), func(l link) bool { return !l.carries() })
}

// facing returns an address of each learned link that is a tunnel to a node, or shares a subnet with one. That node may allow no other
// network.
func (r *record) facing(nodes []netip.Addr) (addresses []netip.Addr) {
	for _, l := range r.Links {
		i := slices.IndexFunc(l.Addresses, func(p netip.Prefix) bool { return slices.ContainsFunc(nodes, p.Contains) })
		if i < 0 && l.Tunnel {
			i = slices.IndexFunc(l.Addresses, func(p netip.Prefix) bool {
				return slices.ContainsFunc(r.Routes, func(to path) bool {
					return to.Tunnel == l.Kind && to.Dst.Addr().Is4() == p.Addr().Is4()
				})
			})
		}
		if l.Learned && i >= 0 {
			addresses = append(addresses, l.Addresses[i].Addr())
		}
	}
	return addresses
}

// source returns an address of this node from which to reach dst, or the zero Addr.
func (r *record) source(h *host, dst netip.Addr) netip.Addr {
	candidates := slices.Clone(r.Stated)
	for _, l := range r.Links {
		for _, p := range l.Addresses {
			candidates = append(candidates, p.Addr())
		}
	}
	for _, a := range candidates {
		if a.Is4() == dst.Is4() && !a.IsLoopback() && h.holding(a) != nil {
			return a
		}
	}
	return netip.Addr{}
}

// covers returns the length of the longest recorded prefix that contains an address, or -1.
func (r *record) covers(a netip.Addr) int {
	bits := -1
	note := func(p netip.Prefix) {
		if p.Contains(a) {
			bits = max(bits, p.Bits())
		}
	}
	for _, l := range r.Links {
		for _, p := range l.Addresses {
			if l.carries() {
				note(p)
			}
		}
	}
	for _, p := range r.Routes {
		note(p.Dst)
	}
	return bits
}

// admits reports whether an interface may be learned. A node that has only tunnels learns only tunnels of the same kind.
func (r *record) admits(d *device) bool {
	carriers := r.carriers()
	return len(carriers) == 0 || slices.ContainsFunc(carriers, func(l link) bool { return !l.Tunnel || l.Kind == d.tunnelKind() })
}

// listed returns the scope of the operator's list.
func listed(h *host, a route.Allowed) *route.Scope {
	if a.Any {
		return nil
	}
	s := &route.Scope{Interfaces: slices.Clone(a.Interfaces), Prefixes: a.Prefixes}
	for _, d := range h.devices {
		if d.carries() && slices.ContainsFunc(d.Addresses, func(p netip.Prefix) bool { return a.Contains(p.Addr()) }) {
			s.Limited = append(s.Limited, d.Name)
		}
	}
	return withVRFs(h, s)
}

// withVRFs adds the VRF of each interface, because netfilter sees a packet leave by both. It also sorts the interfaces.
func withVRFs(h *host, s *route.Scope) *route.Scope {
	for _, name := range s.Devices() {
		if vrf := h.vrfOf(h.named(name)); vrf != nil {
			s.Interfaces = append(s.Interfaces, vrf.Name)
		}
	}
	slices.Sort(s.Interfaces)
	s.Interfaces = slices.Compact(s.Interfaces)
	return s
}
