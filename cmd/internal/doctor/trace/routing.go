package trace

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	routes "github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/text/portspec"
)

// RouteChoice is the route of a packet, and the reason for it.
type RouteChoice struct {
	To         netip.Addr
	Device     string
	Gateway    netip.Addr   // invalid = To is on the link
	Route      netip.Prefix // the prefix of the entry that matches
	Address    netip.Prefix // the device's address from which the kernel has made that entry; may be invalid
	Table      int
	Metric     int
	Protocol   netlink.RouteProtocol // says who has added the entry
	Next       *RouteChoice          // the best route of the main table by another device; may be nil
	Rule       *netlink.Rule         // the rule that selects another table than main; may be nil
	Main       netip.Prefix          // with Rule: the main table's route that it hides; invalid = at most a default route
	Unresolved bool                  // the next hop does not answer ARP or neighbour discovery
}

// RouteOf looks up a packet that comes in by a device, or that starts here if in is "". It acts in the namespace of the calling thread.
// src may be invalid.
func RouteOf(src, dst netip.Addr, in string) (*RouteChoice, error) {
	return routeOfFlow(Flow{Src: netip.AddrPortFrom(src, 0), Dst: netip.AddrPortFrom(dst, 0)}, in)
}

// routeOfFlow is RouteOf with the protocol and the ports, which a routing rule may match.
func routeOfFlow(f Flow, in string) (*RouteChoice, error) {
	var from *device
	if in != "" {
		l, err := netlink.LinkByName(in)
		if err != nil {
			return nil, err
		}
		from = &device{Device: netdev.Device{Index: l.Attrs().Index}}
	}
	dst := f.Dst.Addr()
	r, err := lookUp(f, from, 0)
	if err != nil {
		return nil, err
	}
	out, err := netlink.LinkByIndex(r.Index)
	if err != nil {
		return nil, err
	}
	w, family := &RouteChoice{To: dst, Device: out.Attrs().Name, Gateway: r.gateway, Table: r.Table}, nl.GetIPFamily(dst.AsSlice())
	if entry, err := askRoute(f, from, 0, unix.RTM_F_FIB_MATCH); err == nil {
		w.Route = netip.PrefixFrom(dst, entry.Bits).Masked()
		w.Metric, w.Protocol = int(entry.Metric), netlink.RouteProtocol(entry.Protocol)
	}
	// The lists below only add details, so their errors do not count.
	own, _ := nldump.Addresses(out, family)
	for _, a := range own {
		if p := routes.Prefix(a.IPNet); p.Masked() == w.Route && !r.gateway.IsValid() {
			w.Address = cmp.Or(w.Address, p)
		}
	}
	n := neighbor(&device{Device: netdev.Device{Index: r.Index}}, cmp.Or(r.gateway, dst))
	w.Unresolved = n != nil && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	main, _ := routes.Main()
	if !w.ByRule() {
		w.Next = nextBest(main, dst, r.Index)
		return w, nil
	}
	rules, _ := nldump.Rules(family)
	w.Rule = selecting(rules, w.Table, f, cmp.Or(in, "lo"))
	for _, r := range main {
		if p := routes.Destination(&r); p.Contains(dst) && !routes.IsDefault(p) && p.Bits() > w.Main.Bits() {
			w.Main = p
		}
	}
	return w, nil
}

// nextBest returns the route that would match without those of one device, or nil.
func nextBest(all []netlink.Route, dst netip.Addr, except int) *RouteChoice {
	others := slices.DeleteFunc(slices.Clone(all), func(r netlink.Route) bool {
		return r.LinkIndex == except || !routes.Destination(&r).Contains(dst)
	})
	if len(others) == 0 {
		return nil
	}
	best := slices.MinFunc(others, func(a, b netlink.Route) int {
		return cmp.Or(routes.Destination(&b).Bits()-routes.Destination(&a).Bits(), cmp.Compare(a.Priority, b.Priority))
	})
	out, err := netlink.LinkByIndex(best.LinkIndex)
	if err != nil { // it has several next hops, or none
		return nil
	}
	return &RouteChoice{To: dst, Device: out.Attrs().Name, Route: routes.Destination(&best), Metric: best.Priority}
}

// routeBy returns the route by which a packet has left on a device. It returns nil if the lookup leads elsewhere, as it may without the
// packet's mark. It acts in the namespace of the calling thread.
func routeBy(f Flow, in, out *device) *RouteChoice {
	w, err := routeOfFlow(f, nameOf(in))
	if err != nil { // NAT may have changed the source
		w, err = routeOfFlow(Flow{Protocol: f.Protocol, Dst: f.Dst}, "")
	}
	if err != nil || w.Device != out.Name && w.Device != nameOf(out.bridge) {
		return nil
	}
	return w
}

// IgnoresRA returns the arguments of cause.StepIgnoresRA if that is why the host has no route to an address, or nil. It acts in the
// namespace of the calling thread.
func IgnoresRA(to netip.Addr) cause.Args {
	main, _ := routes.Main() // they only add a reason
	for _, r := range main {
		if to.Is4() || routes.Destination(&r).Bits() != 0 {
			continue
		}
		uplink, err := netlink.LinkByIndex(r.LinkIndex)
		if err != nil {
			continue
		}
		name := uplink.Attrs().Name
		own, _ := nldump.Addresses(uplink, netlink.FAMILY_V6)
		autoconfigured := slices.ContainsFunc(own, func(a netlink.Addr) bool { return a.Flags&unix.IFA_F_PERMANENT == 0 })
		if autoconfigured && sysctl.Int("net/ipv6/conf/"+name+"/forwarding") != 0 && sysctl.Int("net/ipv6/conf/"+name+"/accept_ra") == 1 {
			accept := verdict.Sysctl("net/ipv6/conf/"+name+"/accept_ra", 2, verdict.OnHost)
			return cause.Args{"device": name, "sysctl": accept}
		}
	}
	return nil
}

// RouteType returns the type of the route or rule that makes a lookup fail with an error, or "".
func RouteType(err error) string {
	switch {
	case errors.Is(err, unix.EINVAL):
		return "blackhole"
	case errors.Is(err, unix.EACCES):
		return "prohibit"
	case errors.Is(err, unix.EHOSTUNREACH):
		return "unreachable"
	}
	return ""
}

// selecting returns the first rule that sends a packet without a mark to a table, or nil.
func selecting(rules []netlink.Rule, table int, f Flow, in string) *netlink.Rule {
	covers := func(n *net.IPNet, ports *netlink.RulePortRange, end netip.AddrPort) bool {
		hasAddress := n == nil || routes.Prefix(n).Contains(end.Addr())
		hasPort := ports == nil || ports.Start <= end.Port() && end.Port() <= ports.End
		return hasAddress && hasPort
	}
	for i, r := range rules {
		if r.Table != table {
			continue
		}
		matchesDevice := r.IifName == "" || r.IifName == in
		matchesProtocol := r.IPProto == 0 || r.IPProto == int(f.Protocol)
		matchesFlow := matchesProtocol && covers(r.Src, r.Sport, f.Src) && covers(r.Dst, r.Dport, f.Dst)
		matches := matchesFlow && matchesDevice && r.Mark == 0
		if matches != r.Invert {
			return &rules[i]
		}
	}
	return nil
}

// ByRule reports whether policy routing has chosen the route.
func (w *RouteChoice) ByRule() bool {
	return !slices.Contains([]int{unix.RT_TABLE_UNSPEC, unix.RT_TABLE_MAIN, unix.RT_TABLE_LOCAL}, w.Table)
}

func (w *RouteChoice) name() string {
	switch {
	case !w.Route.IsValid():
		return "the route"
	case w.Route.Bits() == 0:
		return "the default route"
	}
	return "the route " + w.Route.String()
}

// origin returns a clause that says why the route exists, or "".
func (w *RouteChoice) origin() string {
	switch {
	case w.Address.IsValid():
		return fmt.Sprint("; that route comes from the address ", w.Address)
	case w.Protocol == unix.RTPROT_UNSPEC, w.Protocol == unix.RTPROT_KERNEL:
		return ""
	case w.Protocol == unix.RTPROT_DHCP:
		return "; a DHCP client has added that route"
	case w.Protocol == unix.RTPROT_RA:
		return "; that route comes from a router advertisement"
	case w.Next == nil: // the only route needs no reason
		return ""
	}
	return fmt.Sprintf("; a command or a program has added that route (proto %v)", w.Protocol)
}

// String returns clauses such as "the route 192.0.2.0/24 leads to eth0", with the reasons. It returns "" for nil.
func (w *RouteChoice) String() string {
	if w == nil {
		return ""
	}
	text := w.name()
	if w.ByRule() {
		text += fmt.Sprint(" of table ", w.Table)
	}
	if w.Gateway.IsValid() {
		text += fmt.Sprintf(" leads to the gateway %v on %s", w.Gateway, w.Device)
	} else {
		text += " leads to " + w.Device
	}
	if w.Rule != nil {
		text += fmt.Sprintf(", and the routing rule %d (%s) selects that table", w.Rule.Priority, selector(w.Rule))
	}
	if w.Next != nil {
		text += fmt.Sprintf(", and takes precedence over %s on %s", w.Next.name(), w.Next.Device)
		if w.Next.Route == w.Route && w.Next.Metric != w.Metric {
			text += fmt.Sprintf(" (metric %d against %d)", w.Metric, w.Next.Metric)
		}
	}
	return text + w.origin()
}

// selector writes the main matches of a rule as `ip rule` does.
func selector(r *netlink.Rule) string {
	words := []string{"from all"}
	if r.Src != nil {
		words[0] = "from " + r.Src.String()
	}
	if r.Invert {
		words[0] = "not " + words[0]
	}
	if r.Dst != nil {
		words = append(words, "to "+r.Dst.String())
	}
	if r.Mark != 0 {
		words = append(words, fmt.Sprintf("fwmark %#x", r.Mark))
	}
	if r.IifName != "" {
		words = append(words, "iif "+r.IifName)
	}
	if r.IPProto != 0 {
		names := map[int]string{unix.IPPROTO_TCP: "tcp", unix.IPPROTO_UDP: "udp"}
		words = append(words, "ipproto "+cmp.Or(names[r.IPProto], fmt.Sprint(r.IPProto)))
	}
	if r.Sport != nil {
		words = append(words, "sport "+portspec.Range{First: r.Sport.Start, Last: r.Sport.End}.String())
	}
	if r.Dport != nil {
		words = append(words, "dport "+portspec.Range{First: r.Dport.Start, Last: r.Dport.End}.String())
	}
	return strings.Join(words, " ")
}

// ip returns the command for the routes of the way's family.
func (w *RouteChoice) ip() string {
	if w.To.Is6() {
		return "ip -6"
	}
	return "ip"
}

// Diverts returns the step for a packet that takes this way by mistake, and misses a container. That is "" for a reply. command wraps
// a command line so that it runs in the namespace.
func (w *RouteChoice) Diverts(container string, command func(string) string) *overlaydv1.Step {
	id := cause.StepWrongRoute
	args := cause.Args{"container": container, "device": w.Device, "destination": w.To, "route": w, "enter": command(""), "ip": w.ip()}
	if w.ByRule() {
		args["table"] = w.Table
	}
	if w.Rule != nil && w.Rule.Priority > 1 && w.Main.IsValid() {
		id = cause.StepRuleDiverts
		args["commands"] = "run `" + command(fmt.Sprintf("%s rule add to %v lookup main pref %d", w.ip(), w.Main, w.Rule.Priority-1)) + "`"
	}
	s := verdict.Drops(id, args)
	s.Reply = container == ""
	return s
}

// Unanswered returns the cause for a way whose next hop is not resolved. The caller adds the arguments "enter" and "what".
func (w *RouteChoice) Unanswered() (cause.ID, cause.Args) {
	args := cause.Args{
		"hop": cmp.Or(w.Gateway, w.To), "destination": w.To, "device": w.Device, "route": w, "address": w.Address, "six": w.To.Is6(),
	}
	switch {
	case w.Gateway.IsValid():
		return cause.StepGatewaySilent, args
	case w.Address.IsValid():
		return cause.StepHopSilentByMask, args
	case w.Route.Bits() == 0 && w.Next != nil:
		return cause.StepDefaultOnLink, args
	case w.Route.IsValid():
		return cause.StepHopSilentOnLink, args
	}
	return cause.StepHopSilent, args
}
