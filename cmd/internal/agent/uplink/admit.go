package uplink

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// Admit returns an error if this manager could send nothing to a host that asks to join with these addresses.
func (t *Tracker) Admit(addresses []netip.Addr) (refusal error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.membership()
	if m.id == "" || len(addresses) == 0 {
		return nil
	}
	m.others = append(m.others, addresses[0])
	if inspect(t.cfg.Port(), func(h *host) {
		r, scope := t.derive(h, t.recordOf(h, m), m)
		if d := leaving(h, r, scope, addresses); d != nil && !newSteerer(h, r, scope, m.addresses).steers(addresses) {
			refusal = fmt.Errorf("the manager reaches %v by %s, which is outside its allowed underlay (%s): "+
				"join through the manager's address on that underlay, "+
				"and advertise an address there; or, if %[2]s may carry the containers' traffic in clear text, %[4]s",
				addresses[0], d.Name, describe(scope), t.fixOn("the manager", widened(scope, d.Name)))
		}
	}) != nil {
		return nil // Run reports it, and the rule stays in force
	}
	return refusal
}

// Unreached returns a problem and its fix if the allowed underlay leads to no manager, and otherwise "".
func (t *Tracker) Unreached() (problem string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.membership()
	if m.id == "" || inspect(t.cfg.Port(), func(h *host) {
		r, scope := t.derive(h, t.recordOf(h, m), m)
		if d := leaving(h, r, scope, m.managers); d != nil && !newSteerer(h, r, scope, m.addresses).steers(m.managers) {
			problem = fmt.Sprintf("the managers advertise no address on the allowed underlay (%s), so no traffic reaches them: "+
				"run `overlayctl node update --advertise` "+
				"with such an address on each manager; or, if %s may carry the containers' traffic in clear text, %s",
				describe(scope), d.Name, t.fix(widened(scope, d.Name)))
		}
	}) != nil {
		return ""
	}
	return problem
}

// leaving returns the interface of the first route to the addresses if all these routes leave the scope, and otherwise nil.
func leaving(h *host, r *record, s *route.Scope, addresses []netip.Addr) (outside *device) {
	for _, a := range addresses {
		for _, src := range sourcesFor(h, r, s, a) {
			switch d, _ := h.towards(src, a); {
			case d == nil:
			case s.Allows(d.Name, a):
				return nil
			case outside == nil:
				outside = d
			}
		}
	}
	return outside
}

// sourcesFor returns the source addresses from which this node may send to a. The first is the zero address, for an unbound socket.
func sourcesFor(h *host, r *record, s *route.Scope, a netip.Addr) []netip.Addr {
	sources := []netip.Addr{{}} // routing rules may select by the source
	for _, d := range h.devices {
		for _, p := range d.Addresses {
			usable := p.Addr().Is4() == a.Is4() && !p.Addr().IsLoopback()
			if usable && (s.Allows(d.Name, a) || p.Addr() == r.source(h, a)) {
				sources = append(sources, p.Addr())
			}
		}
	}
	return sources
}

// widened returns the argument of --underlay that adds an interface to a scope.
func widened(s *route.Scope, name string) string {
	return strings.Join(route.Allowed{Interfaces: append(slices.Clone(s.Interfaces), name), Prefixes: s.Prefixes}.Words(), ",")
}
