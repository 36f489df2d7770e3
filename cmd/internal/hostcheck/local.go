package hostcheck

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/firewall"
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
}

// NewLocal returns a Local for one examination.
func NewLocal() *Local {
	return &Local{sync.OnceValues(func() (*firewall.Ruleset, error) { return firewall.Read(firewall.Filtering) }), map[netip.Addr]bool{}}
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
	Untracked bool // its packets bypass conntrack if the firewall wants that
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

// Closed names the first rule that drops packets to one of the ports for certain. The remedy opens all of them.
func (l *Local) Closed(e Ends, ports ...Port) (c Cause) {
	var commands []string
	for _, port := range ports {
		for i, r := range l.filter(e, port) {
			if !r.Dropped {
				continue
			}
			if c.Problem == "" {
				c.Problem = fmt.Sprintf("its own firewall drops %s packets to %s port %d: %v", []string{"incoming", "outgoing"}[i], strings.ToUpper(port.Protocol), port.Number, r.Rule)
			}
			commands = append(commands, cmp.Or(r.Rule.Base.Open(port.Protocol, port.Number), r.Rule.List()))
		}
	}
	c.Remedy = "run `" + strings.Join(commands, "; ") + "`, and add that to the saved rules; on an untrusted network, limit it to the addresses of the nodes"
	return c
}

// Lossy names a rule or a qdisc that drops some VXLAN datagrams.
func (l *Local) Lossy(e Ends, port uint16) Cause {
	for _, r := range l.filter(e, Port{"udp", port, true}) {
		if r.Unsure && r.Rule.Random {
			return Cause{fmt.Sprintf("its own firewall drops by rate or by chance, at %v", r.Rule), exempt(r.Rule, port)}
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
		if r.Unsure && r.Rule.Sized {
			return Cause{fmt.Sprintf("its own firewall drops packets by their length, at %v", r.Rule), exempt(r.Rule, port)}
		}
	}
	return Cause{}
}

func exempt(r firewall.Rule, port uint16) string {
	return fmt.Sprintf("exempt VXLAN: `%s`", cmp.Or(r.Base.Open("udp", port), r.List()))
}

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
		who, remedy, _ := fillers(nil)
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
