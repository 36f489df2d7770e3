package state

import (
	"net/netip"
	"slices"
	"strings"
	"unique"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// maxAllowed is the maximum number of allowed prefixes, and of allowed MAC addresses, per endpoint.
const maxAllowed = 32

// rights holds an endpoint's anti-spoofing exceptions. Few endpoints have any, so the value is interned and costs a
// record one pointer. The zero value means none.
type rights unique.Handle[granted]

type granted struct {
	addresses string // prefixes, sorted and comma-separated
	macs      string // the bytes of MAC addresses, sorted
	router    bool
}

func (r rights) granted() granted {
	if r == (rights{}) {
		return granted{}
	}
	return unique.Handle[granted](r).Value()
}

func (g granted) rights() rights {
	if g == (granted{}) {
		return rights{}
	}
	return rights(unique.Make(g))
}

func (g granted) list() []string {
	if g.addresses == "" {
		return nil
	}
	return strings.Split(g.addresses, ",")
}

// allowedMACs returns the allowed MAC addresses.
func (g granted) allowedMACs() (out []addr.MAC) {
	for m := range slices.Chunk([]byte(g.macs), len(addr.MAC{})) {
		out = append(out, addr.MAC(m))
	}
	return out
}

func (g granted) macList() (out [][]byte) {
	for _, m := range g.allowedMACs() {
		out = append(out, m[:])
	}
	return out
}

// parseMACs validates additional MAC addresses and returns them in stored form.
func parseMACs(field string, list [][]byte) (string, *refusal) {
	if len(list) > maxAllowed {
		return "", invalid(field, "%d MAC addresses are too many: allow at most %d", len(list), maxAllowed)
	}
	var texts []string
	for i, b := range list {
		if bad := new(endpoint).parseMAC(b); bad != nil {
			return "", invalid(element(field, i), "%s", bad.message)
		}
		texts = append(texts, string(b))
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), ""), nil
}

// takenMAC checks whether another endpoint owns or is allowed one of e's MAC addresses.
func (c *content) takenMAC(e *endpoint) *refusal {
	more := e.rights.granted().allowedMACs()
	for _, m := range more {
		if other := c.byMAC.find(&endpoint{network: e.network, mac: m}); other != nil && other.id != e.id {
			return refuse(statev1.Error_KIND_EXISTS, "allow_macs",
				"%v is the MAC address of endpoint %s: choose another one", m, other.label())
		}
	}
	for _, other := range c.segments[e.network].allowed {
		for _, m := range other.rights.granted().allowedMACs() {
			switch {
			case other.id == e.id:
			case m == e.mac:
				return refuse(statev1.Error_KIND_EXISTS, "mac",
					"%v is allowed to endpoint %s: choose another one, or none to have one made", m, other.label())
			case slices.Contains(more, m):
				return refuse(statev1.Error_KIND_EXISTS, "allow_macs",
					"%v is allowed to endpoint %s, and a MAC address cannot be at two places: choose another one", m, other.label())
			}
		}
	}
	return nil
}

// prefixes returns the allowed prefixes.
func (r rights) prefixes() []netip.Prefix {
	var out []netip.Prefix
	for _, s := range r.granted().list() {
		out = append(out, netip.MustParsePrefix(s)) // validated by parseAllowed
	}
	return out
}

// parseAllowed validates an endpoint's allowed prefixes and returns them in stored form.
func parseAllowed(field string, list []string) (string, *refusal) {
	if len(list) > maxAllowed {
		return "", invalid(field, "%d prefixes are too many: allow at most %d", len(list), maxAllowed)
	}
	var out []netip.Prefix
	for i, s := range list {
		at := element(field, i)
		p, err := netip.ParsePrefix(s)
		if err != nil || p.Addr().Is4In6() {
			return "", invalid(at, "%s is not a prefix: write it as in 10.42.0.200/32 or 2001:db8:42::c8/128", show(s))
		}
		if p != p.Masked() {
			return "", invalid(at, "%v has host bits set: write %v", p, p.Masked())
		}
		if i := slices.IndexFunc(notUnicast, p.Overlaps); i >= 0 {
			return "", invalid(at, "%v overlaps the reserved range %v: choose unicast addresses, or make it a router", p, notUnicast[i])
		}
		out = append(out, p)
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	texts := make([]string, 0, len(out))
	for _, p := range slices.Compact(out) {
		texts = append(texts, p.String())
	}
	return strings.Join(texts, ","), nil
}

// allowedConflict checks that e's allowed prefixes cover neither another endpoint's address nor an address that the
// network reserves.
func (c *content) allowedConflict(e *endpoint) *refusal {
	const field = "allow_addresses"
	if e.rights == (rights{}) {
		return nil
	}
	if e.idle() {
		return refuse(statev1.Error_KIND_REFUSED, field, "it belongs to a node and not to a container: choose the endpoint of a container")
	}
	n := c.segments[e.network].net
	for _, p := range e.rights.prefixes() {
		if bad := checkUnreserved(field, n, p); bad != nil {
			return bad
		}
		if other, a := c.ownWithin(e, p); other != nil {
			return c.addressInUse(field, a, other)
		}
	}
	return nil
}

// checkUnreserved refuses a prefix that contains a gateway of the network, or that is a single address which a subnet reserves.
func checkUnreserved(field string, n *network, p netip.Prefix) *refusal {
	for _, s := range n.subnets {
		if p.IsSingleIP() && s.prefix.Contains(p.Addr()) {
			if why := s.reserved(p.Addr()); why != "" {
				return invalid(field, "%v is %s %v: choose another address", p.Addr(), why, s.prefix)
			}
		}
		if s.gateway.IsValid() && p.Contains(s.gateway) {
			return invalid(field, "%v contains the gateway %v: choose a smaller prefix", p, s.gateway)
		}
	}
	return nil
}

// addressInUse returns the refusal of an address that belongs to the endpoint other.
func (c *content) addressInUse(field string, a netip.Addr, other *endpoint) *refusal {
	node := formatID(other.node)
	if n := c.node(other.node); n != nil {
		node = n.msg.Name
	}
	switch {
	case other.isService():
		return refuse(statev1.Error_KIND_EXISTS, field, "%v is the address of %s: choose another one", a, other.name)
	case other.spare:
		return refuse(statev1.Error_KIND_EXISTS, field, "%v is a spare address of node %s, reserved for its next "+
			"container: try again, or choose another one", a, node)
	case other.host:
		return refuse(statev1.Error_KIND_EXISTS, field,
			"%v is the address of node %s itself on this network: try again, or choose another one", a, node)
	}
	return refuse(statev1.Error_KIND_EXISTS, field,
		"%v is the address of endpoint %s on node %s: choose another one, or remove that endpoint", a, other.label(), node)
}

// ownWithin returns another endpoint on e's network that has an address in p, and that address. It returns nil if there
// is none.
func (c *content) ownWithin(e *endpoint, p netip.Prefix) (*endpoint, netip.Addr) {
	if p.IsSingleIP() {
		if other := c.withIP(e.network, p.Addr()); other != nil && other.id != e.id {
			return other, p.Addr()
		}
		return nil, netip.Addr{}
	}
	for other := range c.onNetwork(e.network) {
		if i := slices.IndexFunc(other.ips(), p.Contains); i >= 0 && other.id != e.id {
			return other, other.ips()[i]
		}
	}
	return nil, netip.Addr{}
}

// allowedTo returns an endpoint other than e whose allowed prefixes contain a, and the matching prefix. It returns nil
// if there is none.
func (s *segment) allowedTo(e *endpoint, a netip.Addr) (*endpoint, netip.Prefix) {
	if s == nil {
		return nil, netip.Prefix{}
	}
	for _, other := range s.allowed {
		if other.id == e.id {
			continue
		}
		for _, p := range other.rights.prefixes() {
			if p.Contains(a) {
				return other, p
			}
		}
	}
	return nil, netip.Prefix{}
}

// allow and disallow maintain the list of endpoints with exceptions. They copy the list, because snapshots share it.
func (s *segment) allow(e *endpoint) {
	if e.rights != (rights{}) {
		s.allowed = append(slices.Clip(s.allowed), e)
	}
}

func (s *segment) disallow(e *endpoint) {
	if e.rights != (rights{}) {
		s.allowed = slices.DeleteFunc(slices.Clone(s.allowed), func(other *endpoint) bool { return other.id == e.id })
	}
}
