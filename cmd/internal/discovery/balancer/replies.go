package balancer

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
)

// A task that sees the client's address would reply by its default route. These routes lead the reply to the host that holds the
// connection's NAT. Each host has a table, whose number is its mark:
//
//	30100: from all fwmark 0xafeff01 lookup 184483585       default via 10.254.255.1 dev ingress0
//	30101: from 10.254.240.2 lookup 110998                  default dev ingress0
//	32800: from all ipproto udp sport 53 lookup 110998
//
// The kernel routes a reply once before it has its mark. The last two rules make that succeed without a default route, and give TCP
// the MTU of the ingress network. Their table has no gateway, so it opens no egress.
const (
	markPriority, sourcePriority, udpPriority = 30100, 30101, 32800 // the main table's rule has 32766

	unmarkedTable = 110998
	replyProtocol = balance.ReplyProtocol
)

type replyRule struct {
	family, priority, table int
	mark                    uint32
	source                  netip.Prefix
	udpPorts                netlink.RulePortRange
}

type replyRoute struct {
	family, table int
	via           netip.Addr
}

// replyRouting returns the rules and the default routes that a task needs.
func replyRouting(t *balance.Task) (rules map[replyRule]bool, routes map[replyRoute]bool) {
	rules, routes = map[replyRule]bool{}, map[replyRoute]bool{}
	if !t.ClientAddress {
		return rules, routes
	}
	var udp []uint16
	for _, p := range t.Ports {
		if p.Protocol == unix.IPPROTO_UDP {
			udp = append(udp, min(p.Target, 65534)) // the kernel refuses a higher one
		}
	}
	for _, own := range t.Addresses {
		a := own.Addr()
		family := nl.GetIPFamily(a.AsSlice())
		routes[replyRoute{family: family, table: unmarkedTable}] = true
		rules[replyRule{family: family, priority: sourcePriority, table: unmarkedTable, source: netip.PrefixFrom(a, a.BitLen())}] = true
		if len(udp) > 0 {
			ports := netlink.RulePortRange{Start: slices.Min(udp), End: slices.Max(udp)}
			rules[replyRule{family: family, priority: udpPriority, table: unmarkedTable, udpPorts: ports}] = true
		}
		for _, h := range t.Hosts {
			if i := slices.IndexFunc(h.Addresses, own.Contains); i >= 0 {
				routes[replyRoute{family, int(h.Mark()), h.Addresses[i]}] = true
				rules[replyRule{family: family, priority: markPriority, table: int(h.Mark()), mark: h.Mark()}] = true
			}
		}
	}
	return rules, routes
}

func (r replyRule) netlink() *netlink.Rule {
	out := netlink.NewRule()
	out.Family, out.Priority, out.Table, out.Mark, out.Protocol = r.family, r.priority, r.table, r.mark, replyProtocol
	if r.source.IsValid() {
		out.Src = route.Network(r.source)
	}
	if r.udpPorts.Start != 0 {
		out.IPProto, out.Sport = unix.IPPROTO_UDP, &r.udpPorts
	}
	return out
}

func (r replyRoute) netlink(device int) *netlink.Route {
	all := netip.IPv6Unspecified()
	if r.family == unix.AF_INET {
		all = netip.IPv4Unspecified()
	}
	return &netlink.Route{
		Table:     r.table,
		Dst:       route.Network(netip.PrefixFrom(all, 0)),
		Gw:        r.via.AsSlice(),
		LinkIndex: device,
		Protocol:  replyProtocol,
	}
}

// routeReplies makes the calling thread's namespace match replyRouting. It continues after a failed change, and returns the first error.
func routeReplies(t *balance.Task) error {
	rules, routes := replyRouting(t)
	errs := slices.Concat(pruneRules(unix.AF_INET, rules), pruneRules(unix.AF_INET6, rules), pruneRoutes(routes))

	// The maps now hold only what the kernel lacks.
	if len(routes) > 0 {
		device, err := netlink.LinkByName(t.Device)
		if err != nil {
			return fmt.Errorf("finding %s: %w", t.Device, err)
		}
		// A strict check would look for UDP clients behind the default route. The larger of this value and that for all counts.
		errs = append(errs, sysctl.Write("net/ipv4/conf/"+t.Device+"/rp_filter", "2"))
		for r := range routes {
			errs = append(errs, netlink.RouteReplace(r.netlink(device.Attrs().Index)))
		}
	}
	for r := range rules {
		errs = append(errs, netlink.RuleAdd(r.netlink()))
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return fmt.Errorf("writing the routes for replies to clients, which need policy routing in the kernel: %w", errs[i])
	}
	return nil
}

// pruneRules deletes overlayd's reply rules that are not wanted. It takes the rules that exist out of wanted.
func pruneRules(family int, wanted map[replyRule]bool) (errs []error) {
	have, _ := nldump.Rules(family) // a kernel may lack IPv6 or policy routing; adding a rule then fails too
	for _, r := range have {
		if r.Protocol != replyProtocol {
			continue // not overlayd's
		}
		found := replyRule{family: family, priority: r.Priority, table: r.Table, mark: r.Mark}
		if r.Src != nil {
			found.source = route.Destination(&netlink.Route{Dst: r.Src})
		}
		if r.Sport != nil {
			found.udpPorts = *r.Sport
		}
		if !wanted[found] {
			errs = append(errs, netlink.RuleDel(found.netlink()))
		}
		delete(wanted, found)
	}
	return errs
}

// pruneRoutes deletes overlayd's reply routes that are not wanted, in all tables. It takes the routes that exist out of wanted.
func pruneRoutes(wanted map[replyRoute]bool) (errs []error) {
	filter := &netlink.Route{Protocol: replyProtocol}
	have, err := nldump.FilteredRoutes(netlink.FAMILY_ALL, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	if !errors.Is(err, netlink.ErrDumpInterrupted) {
		errs = append(errs, err)
	}
	for _, r := range have {
		via, _ := netip.AddrFromSlice(r.Gw)
		found := replyRoute{r.Family, r.Table, via.Unmap()}
		if !wanted[found] {
			errs = append(errs, netlink.RouteDel(found.netlink(r.LinkIndex)))
		}
		delete(wanted, found)
	}
	return errs
}

// defaultSources returns balance.Task.DefaultSources for the calling thread's namespace.
func defaultSources() (out []netip.Addr) {
	for _, far := range []string{"192.0.0.8", "100::1"} { // no network uses them (RFC 7600, RFC 6666)
		r, _ := route.Get(route.Query{Dst: netip.MustParseAddr(far)}) // there may be no default route
		if r.Src.IsValid() {
			out = append(out, r.Src.Unmap())
		}
	}
	return out
}
