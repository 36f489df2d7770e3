package ruleset

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	lookup "github.com/overlayd/overlayd/internal/kernel/route"
)

// defaultMetric6 is the metric of an IPv6 route that was added without one.
const defaultMetric6 = 1024

// foreignRules is what follows from the routing rules of other programs.
type foreignRules struct {
	uplinks          []Uplink
	steeringPriority int
}

// readRouting returns the rules that may be this package's, its routes if routes is set, and what follows from the other rules.
func readRouting(routes bool) (have routing, foreign foreignRules, err error) {
	if routes {
		have.routes, err = nldump.Retry(listOwnRoutes)
		if err != nil {
			return have, foreign, fmt.Errorf("list the routes: %w", err)
		}
	}
	foreign.steeringPriority = lastSteeringPriority
	for _, family := range []int{unix.AF_INET, unix.AF_INET6} {
		rules, err := nldump.Rules(family)
		unsupported := errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) // a kernel may lack policy routing or IPv6
		if err != nil && !unsupported {
			return have, foreign, fmt.Errorf("list the routing rules: %w", err)
		}
		foreign.steeringPriority = min(foreign.steeringPriority, steeringPriority(rules))
		for _, r := range rules {
			if mayBeOwnRule(&r) {
				have.rules = append(have.rules, ruleFromKernel(family, &r))
			} else if isUplinkRule(&r) {
				foreign.uplinks = append(foreign.uplinks, Uplink{lookup.Prefix(r.Src), r.Table, r.Priority})
			}
		}
	}
	return have, foreign, nil
}

// listOwnRoutes returns this package's routes in all tables.
func listOwnRoutes() (own []route, err error) {
	allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, allTables, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		found := route{routeKey: routeKey{r.Table, lookup.Prefix(r.Dst), r.Priority}, kind: r.Type, protocol: int(r.Protocol)}
		if found.dst.Addr().Is6() && found.metric == defaultMetric6 {
			found.metric = 0
		}
		if via, ok := netip.AddrFromSlice(r.Gw); ok {
			found.via, found.device = via.Unmap(), r.LinkIndex
		}
		if isOverride(r.Table) {
			found.readSteered(&r)
		}
		if _, ours := found.part(); ours {
			own = append(own, found)
		}
		return true
	})
	return own, err
}

func ruleFromKernel(family int, r *netlink.Rule) rule {
	return rule{
		family:   family,
		priority: max(r.Priority, 0),
		protocol: int(r.Protocol),
		mark:     r.Mark,
		table:    r.Table,
		suppress: max(r.SuppressPrefixlen, 0),
		match:    selectorOf(r),
	}
}

// mayBeOwnRule reports whether a routing rule has a form that this package writes. rule.part decides whose it is.
func mayBeOwnRule(r *netlink.Rule) bool {
	return r.Table == lookup.SteeringTable || r.Src == nil && !hasOtherSelectors(r)
}

// isUplinkRule reports whether a routing rule sends all packets from a source prefix to a custom table, ahead of the main table.
func isUplinkRule(r *netlink.Rule) bool {
	bySourceOnly := r.Src != nil && r.Mark == 0 && !hasOtherSelectors(r)
	beforeMain := r.Priority > 0 && r.Priority <= encryptedPriority
	customTable := !slices.Contains([]int{unix.RT_TABLE_UNSPEC, unix.RT_TABLE_MAIN, unix.RT_TABLE_LOCAL}, r.Table)
	return bySourceOnly && beforeMain && customTable && r.SuppressPrefixlen < 0
}

// hasOtherSelectors reports whether a routing rule is inverted, or selects by more than the source and the mark.
func hasOtherSelectors(r *netlink.Rule) bool {
	byDevice := r.IifName != "" || r.OifName != ""
	byIPHeader := r.Dst != nil || r.Tos != 0 || r.IPProto != 0
	bySocket := r.Dport != nil || r.Sport != nil || r.UIDRange != nil
	return r.Invert || byDevice || byIPHeader || bySocket
}

func (r *route) netlink() *netlink.Route {
	out := &netlink.Route{
		Table: r.table, Dst: lookup.Network(r.dst), Priority: r.metric, Type: r.kind,
		Protocol: netlink.RouteProtocol(r.protocol), Gw: r.via.AsSlice(), LinkIndex: r.device,
	}
	if p, _ := r.part(); p == reservedPart {
		out.Scope = netlink.SCOPE_LINK
	}
	if isOverride(r.table) {
		r.writeSteered(out)
	}
	return out
}

func (r *rule) netlink() *netlink.Rule {
	out := netlink.NewRule()
	out.Family, out.Priority, out.Protocol, out.Mark, out.Table = r.family, r.priority, uint8(r.protocol), r.mark, r.table
	if r.suppress > 0 {
		out.SuppressPrefixlen = r.suppress
	}
	if r.table == lookup.SteeringTable {
		r.match.write(out)
	}
	return out
}

// apply takes all steps, and returns the first error of each part.
func (c *routingChange) apply() map[part]error {
	errs := map[part]error{}
	note := func(owner func() (part, bool), err error, doing string, args ...any) {
		// The route or rule may be gone by now.
		if p, _ := owner(); err != nil && !errors.Is(err, unix.ESRCH) && !errors.Is(err, unix.ENOENT) {
			errs[p] = cmp.Or(errs[p], fmt.Errorf("%s: %w", fmt.Sprintf(doing, args...), err))
		}
	}
	for _, r := range c.replaceRoutes {
		note(r.part, netlink.RouteReplace(r.netlink()), "add a route to %v to table %d", r.dst, r.table)
	}
	for _, r := range c.deleteRoutes {
		note(r.part, netlink.RouteDel(r.netlink()), "delete the route to %v from table %d", r.dst, r.table)
	}
	remove := func(rules []rule) {
		for _, r := range rules {
			note(r.part, netlink.RuleDel(r.netlink()), "delete the routing rule for table %d", r.table)
		}
	}
	remove(c.misplacedRules)
	for _, r := range c.addRules {
		note(r.part, netlink.RuleAdd(r.netlink()), "add the routing rule for table %d", r.table)
	}
	remove(c.deleteRules)
	return errs
}

// setRouting makes the parts for which include is true match want.
func setRouting(want routing, include func(part) bool) error {
	have, _, err := readRouting(true)
	if err != nil {
		return err
	}
	change := diffRouting(have, want, include)
	for _, failed := range change.apply() {
		err = errors.Join(err, failed)
	}
	return err
}

// Reserve sets the IPv4 subnets that Docker must not choose for new networks. Docker skips a subnet that overlaps a
// link-scope route in the main table. The route covers only the subnet's last address, so it hides no host. An earlier
// address would not work, because Docker 28 resumes its search right after the route.
func Reserve(subnets []netip.Prefix) error {
	return setRouting(reserved(subnets), func(p part) bool { return p == reservedPart })
}

// withoutIPv6 removes what a kernel without IPv6 would refuse.
func (o routing) withoutIPv6() routing {
	return routing{
		slices.DeleteFunc(o.routes, func(r route) bool { return r.dst.Addr().Is6() }),
		slices.DeleteFunc(o.rules, func(r rule) bool { return r.family == unix.AF_INET6 }),
	}
}

// HasIPv6 is false on a host that has booted with ipv6.disable=1.
func HasIPv6() bool {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return !errors.Is(err, unix.EAFNOSUPPORT)
}
