package hostcheck

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/fix"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/route"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// Local looks for local causes of an unreachable peer. It reads the firewall once, on first use. A nil Local finds
// nothing.
type Local struct {
	rules  func() (*firewall.Ruleset, error)
	pinged map[netip.Addr]bool
	fixes  map[string]fix.Fix // by the ports that they open

	// Peers are the paths to all peers. A fix opens ports for these and for nobody else.
	Peers []Peer
}

// Peer is a path to a node or to another VTEP.
type Peer struct {
	Ends
	Node bool // it uses the ports of the control plane
}

// NewLocal returns a Local for one examination.
func NewLocal() *Local {
	rules := sync.OnceValues(func() (*firewall.Ruleset, error) { return firewall.Read(firewall.Filtering) })
	return &Local{rules: rules, pinged: map[netip.Addr]bool{}, fixes: map[string]fix.Fix{}}
}

// Cause is a local cause and its fix. It is empty if none was found. Its texts may contain the placeholders of package
// diagnosis.
type Cause struct{ Problem, Remedy string }

// Ends are the ends of a path.
type Ends struct {
	Local, Remote netip.Addr
	Device        string
}

// Port is a port on which both ends listen.
type Port struct {
	Protocol  string // "tcp" or "udp"
	Number    uint16
	Untracked bool // it is the VXLAN port, whose packets bypass conntrack if the firewall wants that
}

// filter returns what the firewall does with packets to the port on this host, and to that of the peer.
func (l *Local) filter(e Ends, port Port) (both [2]firewall.Result) {
	if l == nil || !e.Local.IsValid() {
		return both
	}
	rules, err := l.rules()
	if err != nil {
		return both
	}
	protocol := map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}[port.Protocol]
	hooks := [2][]firewall.Hook{{firewall.Prerouting, firewall.Input}, {firewall.Output, firewall.Postrouting}}
	for i, p := range []firewall.Packet{{In: e.Device, Src: e.Remote, Dst: e.Local, ToLocal: true}, {Out: e.Device, Src: e.Local, Dst: e.Remote, FromLocal: true}} {
		p.Protocol, p.SrcPort, p.DstPort = protocol, underlay.FirstPort, port.Number
		both[i] = rules.Through(p, hooks[i]...)
		if p.State = firewall.Untracked; both[i].Dropped && port.Untracked {
			both[i] = rules.Through(p, hooks[i]...)
		}
	}
	return both
}

// Closed names the first rule that drops packets to one of the ports for certain. The fix opens all of them.
func (l *Local) Closed(e Ends, ports ...Port) Cause {
	for _, port := range ports {
		for i, r := range l.filter(e, port) {
			if r.Dropped {
				return Cause{
					fmt.Sprintf("its own firewall drops %s packets to %s port %d: %v", []string{"incoming", "outgoing"}[i], strings.ToUpper(port.Protocol), port.Number, r.Rule),
					l.open("dropped", func(r firewall.Result) bool { return r.Dropped }, ports...).String() + "; a new peer needs the same rules for its address",
				}
			}
		}
	}
	return Cause{}
}

// open returns the fix that accepts the ports for each peer whose packets are blocked. kind names the function blocked.
func (l *Local) open(kind string, blocked func(firewall.Result) bool, ports ...Port) fix.Fix {
	key := fmt.Sprint(kind, ports)
	if f, known := l.fixes[key]; known { // every link asks
		return f
	}
	type opening struct {
		port     Port
		outgoing bool
		device   string
	}
	var blockers []firewall.Rule
	openings, peers := map[firewall.Rule][]opening{}, map[firewall.Rule]map[opening][]netip.Addr{}
	for _, port := range ports {
		for _, p := range l.Peers {
			for i, r := range l.filter(p.Ends, port) {
				if !blocked(r) || !p.Node && !port.Untracked {
					continue
				}
				at, o := firewall.Rule{Base: r.Rule.Base, Chain: r.Rule.Chain, Number: r.Rule.Number}, opening{port, i == 1, p.Device}
				if peers[at] == nil {
					blockers, peers[at] = append(blockers, at), map[opening][]netip.Addr{}
				}
				if peers[at][o] == nil {
					openings[at] = append(openings[at], o)
				}
				peers[at][o] = append(peers[at][o], p.Remote)
			}
		}
	}
	slices.SortStableFunc(blockers, func(a, b firewall.Rule) int { return b.Number - a.Number }) // an insertion renumbers the rules behind it
	var f fix.Fix
	for _, at := range blockers {
		var rules []fix.Rule
		for _, o := range openings[at] {
			r := fix.Rule{Src: fix.Hosts(peers[at][o]), Protocol: o.port.Protocol, Port: o.port.Number, Via: o.device}
			if o.outgoing {
				r.Src, r.Dst = nil, r.Src
			}
			rules = append(rules, r)
		}
		f = f.And(fix.At(at).Allow(fix.Host(), rules...))
	}
	l.fixes[key] = f
	return f
}

func lossy(r firewall.Result) bool { return r.Unsure && r.Rule.Random }
func sized(r firewall.Result) bool { return r.Unsure && r.Rule.Sized }

// Lossy names a rule or a qdisc that drops some VXLAN datagrams.
func (l *Local) Lossy(e Ends, port uint16) Cause {
	for _, r := range l.filter(e, Port{"udp", port, true}) {
		if lossy(r) {
			return Cause{fmt.Sprintf("its own firewall drops by rate or by chance, at %v", r.Rule), l.exempt("lossy", lossy, port)}
		}
	}
	if device, err := netlink.LinkByName(e.Device); l != nil && err == nil {
		qdiscs, _ := netlink.QdiscList(device)
		for _, q := range qdiscs {
			if s := q.Attrs().Statistics; (q.Type() == "netem" || q.Type() == "tbf") && s != nil && s.Queue != nil && s.Queue.Drops > 0 {
				return Cause{fmt.Sprintf("the %s qdisc of %s has dropped %d packets", q.Type(), e.Device, s.Queue.Drops), "change or delete it: see `tc -s qdisc show dev " + printable.Shell(e.Device) + "`"}
			}
		}
	}
	return Cause{}
}

// Sized names a rule that drops VXLAN datagrams by their length.
func (l *Local) Sized(e Ends, port uint16) Cause {
	for _, r := range l.filter(e, Port{"udp", port, true}) {
		if sized(r) {
			return Cause{fmt.Sprintf("its own firewall drops packets by their length, at %v", r.Rule), l.exempt("sized", sized, port)}
		}
	}
	return Cause{}
}

func (l *Local) exempt(kind string, blocked func(firewall.Result) bool, port uint16) string {
	return "exempt VXLAN: " + l.open(kind, blocked, Port{"udp", port, true}).String()
}

// ReversePath returns the fix for strict rp_filter, if only one device besides that of the route has it. Otherwise it returns "".
func (l *Local) ReversePath(e Ends) string {
	if l == nil {
		return ""
	}
	devices := slices.DeleteFunc(link.FilterBySource(), func(d string) bool { return d == e.Device || ownDevice.MatchString(d) })
	if len(devices) != 1 {
		return ""
	}
	key := "net.ipv4.conf." + devices[0] + ".rp_filter"
	if strings.Contains(devices[0], ".") {
		key = "net/ipv4/conf/" + devices[0] + "/rp_filter"
	}
	return "make the routes symmetric, or " + fix.Sysctl(fix.Host(), key, 2).String()
}

// ownDevice matches the devices of overlayd and of containers, on which no VXLAN arrives.
var ownDevice = regexp.MustCompile(`^(ov[hlr]-|overlayd-|veth|docker)`)

// IPsec names a policy that blocks VXLAN or demands its encryption. Those of Docker's encrypted overlays need a mark.
func (l *Local) IPsec(e Ends, port uint16) Cause {
	if l == nil {
		return Cause{}
	}
	policies, _ := netlink.XfrmPolicyList(nl.GetIPFamily(e.Remote.AsSlice()))
	covers := func(n *net.IPNet, a netip.Addr) bool {
		return n == nil || n.IP.IsUnspecified() || n.Contains(a.AsSlice())
	}
	for _, p := range policies {
		between := p.Dir == netlink.XFRM_DIR_OUT && covers(p.Src, e.Local) && covers(p.Dst, e.Remote) || p.Dir == netlink.XFRM_DIR_IN && covers(p.Src, e.Remote) && covers(p.Dst, e.Local)
		if between && p.Mark == nil && p.Ifid == 0 && (p.Proto == 0 || p.Proto == unix.IPPROTO_UDP) && (p.DstPort == 0 || p.DstPort == int(port)) &&
			(p.Action != netlink.XFRM_POLICY_ALLOW || len(p.Tmpls) > 0 && !hasSAs()) {
			return Cause{"its IPsec policy blocks VXLAN, or has no security association", "delete the policy, or bring up the tunnel: see `ip xfrm policy` and `ip xfrm state`"}
		}
	}
	return Cause{}
}

func hasSAs() bool {
	all, err := netlink.XfrmStateList(netlink.FAMILY_ALL)
	return err != nil || slices.ContainsFunc(all, func(s netlink.XfrmState) bool { return s.Spi != 0 })
}

// Route checks the addresses of the underlay, their devices, the route to the peer, and its next hop.
func (l *Local) Route(e Ends, addresses []netip.Addr, port uint16) Cause {
	if l == nil || len(addresses) == 0 {
		return Cause{}
	}
	r, noRoute := route.Among(addresses, e.Remote, port)
	if noRoute != nil {
		own, has := cmp.Or(e.Local, addresses[0]), false
		if r.Device, has = link.HasAddress(own); !has {
			return Cause{fmt.Sprintf("no device has its underlay address %v", own), "add the address again, or check the DHCP client"}
		}
	}
	device, err := netlink.LinkByName(r.Device)
	if err != nil {
		return Cause{}
	}
	switch flags := device.Attrs().RawFlags; {
	case flags&unix.IFF_UP == 0:
		return Cause{"its device " + r.Device + " is down", "run `ip link set " + printable.Shell(r.Device) + " up`, and restore its routes"}
	case flags&unix.IFF_LOWER_UP == 0:
		return Cause{"its device " + r.Device + " has no carrier", "check the cable, the switch port or the virtual interface"}
	case noRoute != nil:
		return Cause{"it has no usable route to {peers}", "add the route, or delete the blackhole, unreachable or prohibit entry: see `ip route` and `ip rule`"}
	}
	return l.nextHop(e)
}

// nextHop checks the neighbour entry. A peer on the same subnet that answers no ARP is down, which is no fault of this host.
func (l *Local) nextHop(e Ends) Cause {
	routes, _ := netlink.RouteGetWithOptions(e.Remote.AsSlice(), &netlink.RouteGetOptions{SrcAddr: e.Local.AsSlice()})
	if len(routes) == 0 {
		return Cause{}
	}
	gateway, routed := netip.AddrFromSlice(routes[0].Gw)
	hop := cmp.Or(gateway.Unmap(), e.Remote)
	all, _ := netlink.NeighList(routes[0].LinkIndex, netlink.FAMILY_ALL)
	for _, n := range all {
		switch {
		case !n.IP.Equal(hop.AsSlice()):
		case n.State&netlink.NUD_PERMANENT != 0 && !l.pings(hop):
			return Cause{
				fmt.Sprintf("it has a static neighbour entry for %v, and nothing answers at its MAC address %v", hop, n.HardwareAddr),
				fmt.Sprintf("if that machine is up, run `ip neigh del %v dev %s`", hop, printable.Shell(e.Device)),
			}
		case n.State&(netlink.NUD_FAILED|netlink.NUD_INCOMPLETE) != 0 && routed:
			return Cause{fmt.Sprintf("its route to {peers} leads to the gateway %v, which does not answer ARP or ND", hop), "correct the route (`ip route`), or repair the gateway"}
		}
	}
	return Cause{}
}

// Detail extends a daemon finding with the largest users of the conntrack table, or with commands that fix SNAT races.
func (l *Local) Detail(f *overlaydv1.Finding) {
	switch {
	case l == nil:
	case f.Check == "conntrack_full":
		rules, _ := l.rules()
		who, remedy, _ := fillers(nil, cmp.Or(rules, new(firewall.Ruleset)))
		f.Problem, f.Remedy = f.Problem+who, f.Remedy+remedy
	case f.Check == "conntrack_collided":
		if rules, err := l.rules(); err == nil {
			f.Remedy = cmp.Or(randomPorts(rules), f.Remedy)
		}
	}
}

// pings reports whether a next hop answers. Each silent one costs time, so those after the second count as answering.
func (l *Local) pings(hop netip.Addr) bool {
	if _, known := l.pinged[hop]; !known {
		l.pinged[hop] = len(l.pinged) >= 2 || echo(hop, smallest) == nil
	}
	return l.pinged[hop]
}
