//go:build linux

package link

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// A container may have several interfaces on one network. By default the kernel sends all traffic for the subnet
// through one of them, regardless of the source address, and answers ARP for all addresses on each. The anti-spoofing
// checks would drop both. So each such interface gets source-based routing with its own table.

const (
	// sourceTables is the base number of these tables; the interface index is added.
	sourceTables = 111000
	// sourceRule is the priority of the first rule for these tables. It precedes the rule for the main table.
	sourceRule = 30111
)

// sourceSysctls are the sysctls of such an interface.
var sourceSysctls = []sysctl.Setting{
	{Name: "net/ipv4/conf/%s/arp_ignore", Value: "1"},
	{Name: "net/ipv4/conf/%s/arp_announce", Value: "2"},
	{Name: "net/ipv4/conf/%s/rp_filter", Value: "2"},
}

// routeBySource sets up source-based routing and per-interface ARP.
func (r *repair) routeBySource(l netlink.Link, v Veth) {
	r.fail(sysctl.EnsureAll(l.Attrs().Name, sourceSysctls...))
	for _, p := range v.Addresses {
		if !carries(v.MTU, p.Addr()) {
			continue
		}
		if err := r.ownTable(l, v, p); err != nil {
			r.fail(fmt.Errorf("device %q: set up source-based routing for %v: %w", l.Attrs().Name, p.Addr(), err))
		}
	}
}

// ownTable routes packets with the source address p through this interface.
func (r *repair) ownTable(l netlink.Link, v Veth, p netip.Prefix) error {
	family, table := familyOf(p.Addr()), sourceTables+l.Attrs().Index
	routes, err := listRoutes(p.Addr(), table)
	if err != nil {
		return err
	}
	rules, err := nldump.Rules(family)
	if err != nil {
		return err
	}
	what := "routes from " + p.Addr().String()
	wanted, err := sourceRoutes(l, v.Gateways, p, table)
	if err != nil {
		return err
	}
	for _, w := range wanted {
		key, _ := keyOf(&w)
		alike := slices.DeleteFunc(slices.Clone(routes), func(x netlink.Route) bool { return !x.Gw.Equal(w.Gw) })
		r.do(hasRouteTo(alike, key.dst), what, func() error { return netlink.RouteReplace(&w) })
	}
	hasGateway := len(wanted) > 1
	if i := slices.IndexFunc(routes, func(x netlink.Route) bool { return isDefault(&x) }); i >= 0 && !hasGateway {
		r.do(false, what, func() error { return removeDefaultRoute(l, &routes[i]) })
	}
	for _, own := range sourceRules(p, table) {
		is := slices.ContainsFunc(rules, func(x netlink.Rule) bool {
			return x.Table == own.Table && x.Priority == own.Priority && x.Src != nil && x.Src.String() == own.Src.String()
		})
		r.do(is, what, func() error {
			if err := netlink.RuleAdd(own); err != nil && !errors.Is(err, unix.EEXIST) {
				return err
			}
			return nil
		})
	}
	return nil
}

// sourceRoutes returns the routes for the table of the address p: one to its subnet, and then a default route if it has a gateway.
func sourceRoutes(l netlink.Link, gateways []netip.Addr, p netip.Prefix, table int) ([]netlink.Route, error) {
	d, err := defaultRoute(p.Addr())
	if err != nil {
		return nil, err
	}
	if d != nil && d.Protocol != routeProtocol {
		if g, ok := netip.AddrFromSlice(d.Gw); ok && p.Contains(g.Unmap()) {
			gateways = []netip.Addr{g.Unmap()} // the container has chosen a router on this network
		}
	}
	wanted := []netlink.Route{{LinkIndex: l.Attrs().Index, Table: table, Dst: netOf(p.Masked()), Scope: netlink.SCOPE_LINK}}
	for _, g := range gateways {
		if g.Is4() == p.Addr().Is4() {
			wanted = append(wanted, netlink.Route{LinkIndex: l.Attrs().Index, Table: table, Dst: defaultPrefix(g), Gw: g.AsSlice()})
		}
	}
	return wanted, nil
}

// sourceRules returns three routing rules for packets from the address p. Its subnet uses the given table, other specific routes come
// from the main table, and the default route comes from the given table.
func sourceRules(p netip.Prefix, table int) []*netlink.Rule {
	newRule := func(priority, table int) *netlink.Rule {
		rule := netlink.NewRule()
		rule.Family, rule.Table, rule.Priority = familyOf(p.Addr()), table, priority
		rule.Src = netOf(netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
		return rule
	}
	subnet := newRule(sourceRule, table)
	subnet.Dst = netOf(p.Masked())
	specific := newRule(sourceRule+1, unix.RT_TABLE_MAIN)
	specific.SuppressPrefixlen = 0 // ignore default routes
	return []*netlink.Rule{subnet, specific, newRule(sourceRule+2, table)}
}
