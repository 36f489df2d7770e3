package unreachable

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	table    = 110999
	priority = 32765 // the main table's rule has 32766
	protocol = 111   // marks the routes and rules, as it does overlayd's routes in containers
	// maxDumps limits the attempts to list a table that changes meanwhile.
	maxDumps = 5
)

// Set makes subnets, and no others, unreachable by the default route. The addresses in except stay reachable. Without
// subnets it removes its rules and routes.
func Set(subnets []netip.Prefix, except []netip.Addr) error {
	wanted := map[int]map[netip.Prefix]int{unix.AF_INET: {}, unix.AF_INET6: {}} // route types by family and destination
	for _, p := range subnets {
		routes := wanted[unix.AF_INET6]
		if p.Addr().Is4() {
			routes = wanted[unix.AF_INET]
		}
		routes[p.Masked()] = unix.RTN_UNREACHABLE
		for _, a := range except {
			if p.Contains(a) {
				routes[netip.PrefixFrom(a, a.BitLen())] = unix.RTN_THROW
			}
		}
	}
	var errs []error
	for family, routes := range wanted {
		if family == unix.AF_INET6 && !hasIPv6() {
			continue
		}
		errs = append(errs, setRoutes(family, table, netlink.SCOPE_UNIVERSE, routes), setRules(family, len(routes) > 0))
	}
	return errors.Join(errs...)
}

func hasIPv6() bool {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return !errors.Is(err, unix.EAFNOSUPPORT)
}

// setRoutes reconciles the table. wanted has the type of route for each destination.
func setRoutes(family, table int, scope netlink.Scope, wanted map[netip.Prefix]int) error {
	have, err := dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(family, &netlink.Route{Table: table, Protocol: protocol}, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	})
	if err != nil {
		return fmt.Errorf("list routing table %d: %w", table, err)
	}
	var errs []error
	present := map[netip.Prefix]bool{}
	for _, r := range have {
		if table == unix.RT_TABLE_MAIN && r.Type != unix.RTN_UNREACHABLE {
			continue // the host may be an endpoint, whose routes have the same protocol
		}
		p, _ := netip.ParsePrefix(r.Dst.String()) // an invalid prefix is not wanted
		if kind, ok := wanted[p]; ok && kind == r.Type {
			present[p] = true
		} else if err := netlink.RouteDel(&netlink.Route{Table: table, Protocol: protocol, Dst: r.Dst, Type: r.Type, Scope: scope}); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("delete the route to %v from table %d: %w", r.Dst, table, err))
		}
	}
	for p, kind := range wanted {
		if present[p] {
			continue
		}
		dst := &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
		if err := netlink.RouteReplace(&netlink.Route{Table: table, Protocol: protocol, Dst: dst, Type: kind, Scope: scope}); err != nil {
			errs = append(errs, fmt.Errorf("add a route to %v to table %d: %w", p, table, err))
		}
	}
	return errors.Join(errs...)
}

// setRules adds or removes the two rules. The kernel keeps rules of one priority in the order of their creation, so
// the second has to be created again if the first is missing.
func setRules(family int, on bool) error {
	have, err := dump(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
	if !on && errors.Is(err, unix.EOPNOTSUPP) { // a kernel without policy routing has no rules to remove
		return nil
	}
	if err != nil {
		return fmt.Errorf("list routing rules: %w", err)
	}
	have = slices.DeleteFunc(have, func(r netlink.Rule) bool { return r.Priority != priority || r.Protocol != protocol })
	var wanted []*netlink.Rule
	if on {
		wanted = []*netlink.Rule{rule(family, unix.RT_TABLE_MAIN), rule(family, table)}
	}
	for len(have) > 0 && len(wanted) > 0 && have[0].Table == wanted[0].Table {
		have, wanted = have[1:], wanted[1:]
	}
	for _, r := range slices.Backward(have) {
		if err := netlink.RuleDel(rule(family, r.Table)); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete the routing rule for table %d: %w", r.Table, err)
		}
	}
	for _, r := range wanted {
		if err := netlink.RuleAdd(r); err != nil {
			return fmt.Errorf("add the routing rule for table %d: %w", r.Table, err)
		}
	}
	return nil
}

func rule(family, lookup int) *netlink.Rule {
	r := netlink.NewRule()
	r.Family, r.Priority, r.Protocol, r.Table = family, priority, protocol, lookup
	if lookup == unix.RT_TABLE_MAIN {
		r.SuppressPrefixlen = 1
	}
	return r
}

func dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range maxDumps {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}
