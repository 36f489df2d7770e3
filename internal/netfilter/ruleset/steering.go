package ruleset

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	lookup "github.com/overlayd/overlayd/internal/kernel/route"
)

// lastSteeringPriority is the priority of the steering rules on a host without rules of other programs.
const lastSteeringPriority = encryptedPriority - 1

// Steering sends this node's traffic by the allowed underlay where the host has a better route. It applies only to packets that the
// host itself sends to the destinations of Routes, from one of Sources, or from or to one of the ports.
type Steering struct {
	Routes   []lookup.Steered
	Sources  []netip.Addr
	UDP, TCP []uint16
}

// SetSteering sets Spec.Steering.
func (a *Applier) SetSteering(s Steering) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	// Routes are checked even if they are the same, because the kernel silently deletes those of a device that goes down.
	if a.known[steeringPart] && len(s.Routes)+len(a.spec.Steering.Routes) == 0 {
		return a.err(steeringPart)
	}
	a.spec.Steering = s
	return a.set(steeringPart, true)
}

// selector is what a steering rule matches. Zero fields match all.
type selector struct {
	source           netip.Addr
	ipProtocol       int
	fromPort, toPort uint16
}

func (s *Steering) selectors(family int) (all []selector) {
	// Unlike a rule for the VXLAN port, these also apply to the fast path, and to the reverse path filter of ARP.
	for _, a := range s.Sources {
		if familyOf(a) == family {
			all = append(all, selector{source: a})
		}
	}
	// Sockets that are bound to no address get their source from the route.
	add := func(protocol int, ports []uint16) {
		for _, port := range ports {
			all = append(all, selector{ipProtocol: protocol, toPort: port}, selector{ipProtocol: protocol, fromPort: port})
		}
	}
	add(unix.IPPROTO_UDP, s.UDP)
	add(unix.IPPROTO_TCP, s.TCP)
	return all
}

// steer adds the routes and rules of a Steering. A family without routes gets no rules.
func (o *routing) steer(s *Steering, priority int) {
	var families []int
	for _, r := range s.Routes {
		o.routes = append(o.routes, route{
			routeKey: routeKey{table: lookup.SteeringTable, dst: netip.PrefixFrom(r.Dst, r.Dst.BitLen())},
			kind:     unix.RTN_UNICAST, protocol: lastingProtocol, via: r.Gateway, device: r.Index, source: r.Src, mtu: r.MTU,
		})
		if !slices.Contains(families, familyOf(r.Dst)) {
			families = append(families, familyOf(r.Dst))
		}
	}
	for _, family := range families {
		for _, match := range s.selectors(family) {
			o.rules = append(o.rules, rule{
				family: family, priority: priority, protocol: lastingProtocol, table: lookup.SteeringTable, match: match,
			})
		}
	}
}

// isOverride reports whether a table takes precedence over the host's routes. The rules for such tables have the steering priority.
func isOverride(table int) bool { return table == lookup.SteeringTable || isDirectTable(table) }

// steeringPriority returns a priority ahead of the other rules, because VPN clients divert traffic by rules. No fixed number would
// do: the kernel puts a rule without a priority ahead of all that exist.
func steeringPriority(rules []netlink.Rule) int {
	priority := lastSteeringPriority
	for _, r := range rules {
		if !isOverride(r.Table) && r.Priority > 0 {
			priority = min(priority, r.Priority-1)
		}
	}
	return max(priority, 1)
}

func selectorOf(r *netlink.Rule) selector {
	s := selector{source: lookup.Prefix(r.Src).Addr(), ipProtocol: r.IPProto}
	if r.Sport != nil {
		s.fromPort = r.Sport.Start
	}
	if r.Dport != nil {
		s.toPort = r.Dport.Start
	}
	return s
}

// write is the inverse of selectorOf.
func (s selector) write(r *netlink.Rule) {
	r.IifName, r.Mask, r.IPProto = "lo", new(uint32(lookup.UnsteeredMark)), s.ipProtocol
	if s.source.IsValid() {
		r.Src = lookup.Network(netip.PrefixFrom(s.source, s.source.BitLen()))
	}
	if s.fromPort != 0 {
		r.Sport = netlink.NewRulePortRange(s.fromPort, s.fromPort)
	}
	if s.toPort != 0 {
		r.Dport = netlink.NewRulePortRange(s.toPort, s.toPort)
	}
}

// readSteered copies the attributes that only the routes of isOverride have.
func (r *route) readSteered(from *netlink.Route) {
	source, _ := netip.AddrFromSlice(from.Src)
	r.source, r.device, r.mtu = source.Unmap(), from.LinkIndex, from.MTU
	if via, ok := from.Via.(*netlink.Via); ok {
		r.via, _ = netip.AddrFromSlice(via.Addr)
	}
}

// writeSteered is the inverse of readSteered.
func (r *route) writeSteered(to *netlink.Route) {
	to.Src, to.MTU = r.source.AsSlice(), r.mtu
	if r.via.Is4() {
		to.Flags = unix.RTNH_F_ONLINK // the original route may have it
	}
	if r.via.Is6() && r.dst.Addr().Is4() {
		to.Gw, to.Via = nil, &netlink.Via{AddrFamily: unix.AF_INET6, Addr: r.via.AsSlice()}
	}
}
