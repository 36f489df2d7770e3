package advertise

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
)

// maxAddresses is the most that the managers accept for a node.
const maxAddresses = 16

// Host looks up the addresses and routes of this host.
type Host interface {
	// HasAddress returns the interface that has the address.
	HasAddress(netip.Addr) (device string, ok bool)
	// SourceTo returns the source address of the route to a destination. For an invalid destination it uses the IPv4
	// default route, or else the IPv6 one.
	SourceTo(netip.Addr) (netip.Addr, error)
	// RouteWithin describes a host route that overlaps the prefix, or returns "".
	RouteWithin(netip.Prefix) string
}

// Confined is a Host that hides the addresses outside the allowed underlay.
type Confined interface {
	// Uplinks returns the addresses on the allowed underlay, or nil if any interface is allowed.
	Uplinks() []netip.Addr
	// Learned returns the addresses on further networks by which other nodes reach this one.
	Learned() []netip.Addr
}

// onUplink returns an address on the allowed underlay, for a host whose routes lead to none.
func onUplink(host Host) []netip.Addr {
	if c, ok := host.(Confined); ok {
		for _, a := range c.Uplinks() {
			if _, has := host.HasAddress(a); has && usable(a) {
				return []netip.Addr{a}
			}
		}
	}
	return nil
}

// Documentation addresses (RFC 5737, RFC 3849), used to look up the default routes.
var (
	defaultRoute4 = netip.MustParseAddr("192.0.2.1")
	defaultRoute6 = netip.MustParseAddr("2001:db8::1")
)

// Candidates returns the addresses to advertise, in order of preference. Local addresses come first, because they are
// reached directly. Addresses that cannot be bound here, such as floating IPs, follow. If none of the given addresses
// is local, Candidates adds the source address of the route to the first IP address in remotes, or of the default
// route. resolved has those of the addresses that come from names.
func Candidates(host Host, advertise, remotes []string, resolved ...netip.Addr) ([]netip.Addr, controlplane.Choice, error) {
	choice := controlplane.Choice{Toward: firstAddress(remotes), Resolved: resolved}
	var local, elsewhere []netip.Addr
	for _, t := range advertise {
		a, err := netip.ParseAddr(t)
		if err != nil {
			return nil, choice, api.Errorf(api.Invalid, "advertise", "%q is not an IP address", t)
		}
		choice.Stated = append(choice.Stated, a)
		if _, ok := host.HasAddress(a); ok {
			local = append(local, a)
		} else {
			elsewhere = append(elsewhere, a)
		}
	}
	choice.Derived = needsDerived(host, choice)
	if choice.Derived {
		own, err := sources(host, choice.Toward)
		if err != nil {
			own = onUplink(host)
		}
		local = append(own, slices.DeleteFunc(local, func(a netip.Addr) bool { return slices.Contains(own, a) })...)
		if len(local) == 0 {
			if len(advertise) > 0 {
				return nil, choice, api.Errorf(api.Invalid, "advertise",
					"none of %s is on an interface of this host, and its own address cannot be derived: %w: add it to --advertise",
					strings.Join(advertise, ", "), err)
			}
			return nil, choice, api.Errorf(api.Invalid, "advertise",
				"no address is given, and none can be derived: %w: use --advertise", err)
		}
	}
	return append(local, elsewhere...), choice, nil
}

// needsDerived reports whether the stated addresses leave a host without one of its own to listen on. For a name that holds for each
// family, because its AAAA record may lead to the host while its A record leads to a router.
func needsDerived(host Host, c controlplane.Choice) bool {
	local := slices.DeleteFunc(slices.Clone(c.Stated), func(a netip.Addr) bool {
		_, has := host.HasAddress(a)
		return !has
	})
	if slices.ContainsFunc(local, func(a netip.Addr) bool { return !slices.Contains(c.Resolved, a) }) {
		return false // the operator has chosen an interface
	}
	lacksFamily := func(a netip.Addr) bool {
		return !slices.ContainsFunc(local, func(l netip.Addr) bool { return l.Is4() == a.Is4() })
	}
	return len(local) == 0 || slices.ContainsFunc(c.Resolved, lacksFamily)
}

// renewed recomputes a node's derived addresses. Addresses that the host still has stay in front, because the first one
// identifies the node. Route source addresses are added, and lost addresses are removed. If the join address is
// unroutable, as on a renumbered host without a default route, it uses the routes to the managers, and then any
// address on the allowed underlay.
func renewed(host Host, c controlplane.Choice, now, managers []netip.Addr) ([]netip.Addr, error) {
	own, err := routedSources(host, c.Toward, managers)
	var out []netip.Addr
	add := func(list []netip.Addr, is func(netip.Addr) bool) {
		for _, a := range list {
			if is(a) && !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
	}
	add(now, func(a netip.Addr) bool {
		_, has := host.HasAddress(a)
		return has && !slices.Contains(c.Stated, a)
	})
	if err != nil {
		own = onUplink(host)
		if own == nil {
			return nil, err
		}
		if len(out) > 0 {
			own = nil
		}
	}
	add(own, func(a netip.Addr) bool { return usable(a) || a.IsLoopback() })
	if len(out) == 0 {
		return nil, fmt.Errorf("the routes of this host use the source address %v, which other hosts cannot reach", own)
	}
	if confined, ok := host.(Confined); ok {
		add(confined.Learned(), func(a netip.Addr) bool {
			return usable(a) && !slices.Contains(c.Stated, a) && len(out)+len(c.Stated) < maxAddresses
		})
	}
	add(c.Stated, netip.Addr.IsValid)
	return out, nil
}

// routedSources returns the source addresses of the first route that exists: that to toward, the default route, or one to a manager.
// The error is that of the route to toward.
func routedSources(host Host, toward netip.Addr, managers []netip.Addr) ([]netip.Addr, error) {
	own, firstErr := sources(host, toward)
	if firstErr == nil {
		return own, nil
	}
	for _, to := range append([]netip.Addr{{}}, managers...) { // the zero address selects the default route
		if found, err := sources(host, to); err == nil {
			return found, nil
		}
	}
	return nil, firstErr
}

// wanted returns the addresses that a node should have; now are its present ones.
func wanted(host Host, c controlplane.Choice, now, managers []netip.Addr) ([]netip.Addr, error) {
	if c.Derived {
		return renewed(host, c, now, managers)
	}
	var out, elsewhere []netip.Addr
	lacks := false
	for _, a := range c.Stated {
		_, has := host.HasAddress(a)
		known, resolved := slices.Contains(now, a), slices.Contains(c.Resolved, a)
		lacks = lacks || (has || resolved) && !known
		if has {
			out = append(out, a)
		} else if known || resolved {
			elsewhere = append(elsewhere, a)
		}
	}
	nameHasLeft := len(c.Names) > 0 && slices.ContainsFunc(now, func(a netip.Addr) bool { return !slices.Contains(c.Stated, a) })
	if !lacks && !nameHasLeft {
		return now, nil
	}
	return append(out, elsewhere...), nil
}

// sources returns the source address of the route to the given address, or of the default route if that is invalid. It
// adds the source of the other family's default route, if there is one.
func sources(host Host, to netip.Addr) ([]netip.Addr, error) {
	first, err := host.SourceTo(to)
	if err != nil {
		return nil, err
	}
	out := []netip.Addr{first}
	if first.IsLoopback() {
		return out, nil
	}
	other := defaultRoute6
	if first.Is6() {
		other = defaultRoute4
	}
	if second, err := host.SourceTo(other); err == nil && usable(second) && !slices.Contains(out, second) {
		out = append(out, second)
	}
	return out, nil
}

// usable reports whether a derived address makes sense for other hosts.
func usable(a netip.Addr) bool {
	localOnly := a.Zone() != "" || a.IsLoopback() || a.IsLinkLocalUnicast()
	return a.IsValid() && !a.IsUnspecified() && !localOnly
}

// firstAddress returns the first of remotes, each host:port or host, that is an address and not a name.
func firstAddress(remotes []string) netip.Addr {
	for _, r := range remotes {
		host, _, err := net.SplitHostPort(r)
		if err != nil {
			host = strings.Trim(r, "[]")
		}
		if a, err := netip.ParseAddr(host); err == nil {
			return a
		}
	}
	return netip.Addr{}
}
