package rules

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// local looks for causes in the host's own configuration when a remote VTEP is unreachable. The rules for overlayd's peers and for
// other programs' tunnels share it.
type local struct {
	*facts.Snapshot
	rules *firewall.Ruleset  // nil = not read
	fixes map[string]fix.Fix // by the ports that they open
	peers []underlayPeer     // a fix opens ports for these and for nobody else
}

// underlayPeer is a path to a node or to another VTEP.
type underlayPeer struct {
	ends
	Node bool // it uses the ports of the control plane
}

func newLocal(s *facts.Snapshot) *local {
	l := &local{Snapshot: s, fixes: map[string]fix.Fix{}}
	if s.Host.Firewall != nil {
		l.rules = s.Host.Firewall.Only(firewall.Filtering)
	}
	return l
}

// ends are the ends of a path.
type ends struct {
	Local, Remote netip.Addr
	Device        string
}

// service is a port on which both ends listen.
type service struct {
	Protocol  string // "tcp" or "udp"
	Number    uint16
	Untracked bool // it is the VXLAN port, whose packets bypass conntrack if the firewall wants that
}

func vxlanService(port uint16) service {
	return service{Protocol: "udp", Number: port, Untracked: true}
}

// filter returns what the firewall does with packets to the port on this host, and to that of the peer.
func (l *local) filter(e ends, port service) (both [2]firewall.Result) {
	if l.rules == nil || !e.Local.IsValid() {
		return both
	}
	protocol := map[string]byte{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP}[port.Protocol]
	hooks := [2][]firewall.Hook{{firewall.Prerouting, firewall.Input}, {firewall.Output, firewall.Postrouting}}
	incoming := firewall.Packet{In: e.Device, Src: e.Remote, Dst: e.Local, ToLocal: true}
	outgoing := firewall.Packet{Out: e.Device, Src: e.Local, Dst: e.Remote, FromLocal: true}
	for i, p := range []firewall.Packet{incoming, outgoing} {
		p.Protocol, p.SrcPort, p.DstPort = protocol, underlay.FirstPort, port.Number
		both[i] = l.rules.Through(p, hooks[i]...)
		p.State = firewall.Untracked
		if both[i].Dropped && port.Untracked {
			both[i] = l.rules.Through(p, hooks[i]...)
		}
	}
	return both
}

// closed names the first rule that drops packets to one of the ports for certain. The fix opens all of them.
func (l *local) closed(id cause.ID, e ends, ports ...service) cause.Cause {
	for _, port := range ports {
		for i, r := range l.filter(e, port) {
			if r.Dropped {
				return id.With(args{
					"outgoing": i == 1, "protocol": strings.ToUpper(port.Protocol), "port": port.Number, "rule": r.Rule,
					"commands": l.open(id, func(r firewall.Result) bool { return r.Dropped }, ports...),
				})
			}
		}
	}
	return cause.Cause{}
}

// open returns the fix that accepts the ports for each peer whose packets are blocked, and for no other address. Every link asks for
// the same fix, so it is cached. id stands for the function blocked in the key of the cache.
func (l *local) open(id cause.ID, blocked func(firewall.Result) bool, ports ...service) fix.Fix {
	key := fmt.Sprint(id, ports)
	if f, known := l.fixes[key]; known {
		return f
	}
	var needs ordered[opening, netip.Addr]
	for _, port := range ports {
		for _, p := range l.peers {
			if !p.Node && !port.Untracked { // a VTEP that is no node needs only the VXLAN port
				continue
			}
			for direction, r := range l.filter(p.ends, port) {
				if blocked(r) {
					position := firewall.Rule{Base: r.Rule.Base, Chain: r.Rule.Chain, Number: r.Rule.Number}
					needs.add(opening{blocker: position, port: port, outgoing: direction == 1, device: p.Device}, p.Remote)
				}
			}
		}
	}
	var accept ordered[firewall.Rule, fix.Rule]
	for o, peers := range needs.all {
		accept.add(o.blocker, o.acceptRule(peers))
	}
	// An insertion renumbers the rules behind it, so the fix begins with the last rule.
	slices.SortStableFunc(accept.keys, func(a, b firewall.Rule) int { return b.Number - a.Number })
	var f fix.Fix
	for blocker, rules := range accept.all {
		f = f.And(fix.At(blocker).Allow(l.Files, rules...))
	}
	l.fixes[key] = f
	return f
}

// opening is a port that must be accepted ahead of one rule, in one direction on one device.
type opening struct {
	blocker  firewall.Rule // only its position is set
	port     service
	outgoing bool
	device   string
}

// acceptRule returns the rule for the opening, limited to the addresses of its peers.
func (o opening) acceptRule(peers []netip.Addr) fix.Rule {
	r := fix.Rule{Protocol: o.port.Protocol, Port: o.port.Number, Via: o.device}
	if o.outgoing {
		r.Dst = fix.Hosts(peers)
	} else {
		r.Src = fix.Hosts(peers)
	}
	return r
}

func byChance(r firewall.Result) bool { return r.Unsure && r.Rule.Random }
func byLength(r firewall.Result) bool { return r.Unsure && r.Rule.Sized }

// selective names a rule that drops only some VXLAN datagrams, as byChance or byLength tells.
func (l *local) selective(id cause.ID, drops func(firewall.Result) bool, e ends, port uint16) cause.Cause {
	for _, r := range l.filter(e, vxlanService(port)) {
		if drops(r) {
			return id.With(args{"rule": r.Rule, "commands": l.open(id, drops, vxlanService(port))})
		}
	}
	return cause.Cause{}
}

// lossy names a rule or a qdisc that drops some VXLAN datagrams.
func (l *local) lossy(e ends, port uint16) cause.Cause {
	if found := l.selective(cause.PathLossFirewall, byChance, e, port); found.Found() {
		return found
	}
	if device := l.Host.Named(e.Device); device != nil && device.Shaper.Drops > 0 {
		return cause.PathLossQdisc.With(args{"qdisc": device.Shaper.Kind, "device": e.Device, "drops": device.Shaper.Drops})
	}
	return cause.Cause{}
}

// reversePath returns the fix for strict rp_filter, if only one device besides that of the route has it. Otherwise it returns "".
func (l *local) reversePath(e ends) string {
	strict := slices.DeleteFunc(slices.Clone(l.Host.Links), func(d facts.Link) bool {
		return !d.StrictRPF || d.Name == e.Device || ownDevice.MatchString(d.Name)
	})
	if len(strict) != 1 {
		return ""
	}
	key := "net.ipv4.conf." + strict[0].Name + ".rp_filter"
	if strings.Contains(strict[0].Name, ".") {
		key = "net/ipv4/conf/" + strict[0].Name + "/rp_filter"
	}
	return fix.Sysctl(l.Files, key, 2).String()
}

// ownDevice matches the devices of overlayd and of containers, on which no VXLAN arrives.
var ownDevice = lazyregexp.MustCompile(`^(ov[hlr]-|overlayd-|veth|docker)`)

// ipsec names a policy that blocks VXLAN or demands its encryption.
func (l *local) ipsec(e ends, port uint16) cause.Cause {
	covers := func(p netip.Prefix, a netip.Addr) bool { return !p.IsValid() || p.Contains(a) }
	for _, p := range l.IPsec {
		src, dst := e.Remote, e.Local
		if p.Outgoing {
			src, dst = dst, src
		}
		if covers(p.Src, src) && covers(p.Dst, dst) && (p.Port == 0 || p.Port == port) {
			return cause.VXLANPortIPsec.With(nil)
		}
	}
	return cause.Cause{}
}

// route checks the addresses of the underlay, their devices, the route to the peer, and its next hop. A peer on the same subnet that
// answers no ARP is down, which is no fault of this host.
func (l *local) route(e ends, addresses []netip.Addr) cause.Cause {
	r := l.Remotes[e.Remote]
	if r == nil || len(addresses) == 0 {
		return cause.Cause{}
	}
	device := l.Host.Link(r.Route.Index)
	if own := cmp.Or(e.Local, addresses[0]); r.NoRoute != "" {
		device = l.Host.Owner(own)
		if device == nil {
			return cause.UnderlayNoAddress.With(args{"address": own})
		}
	}
	var subnet netip.Prefix // of the address that the host sends from
	home := l.Host.Owner(e.Local)
	if home != nil {
		subnet = home.Addresses[slices.IndexFunc(home.Addresses, func(p netip.Prefix) bool { return p.Addr() == e.Local })]
	}
	outsideSubnet := subnet.IsValid() && !subnet.IsSingleIP() && !subnet.Contains(e.Remote)
	switch hop := l.Host.Neighbor(r.Route.Index, r.Hop); {
	case device == nil:
	case !device.Up:
		return cause.UnderlayDeviceDown.With(args{"device": device.Name})
	case !device.Carrier:
		return cause.UnderlayNoCarrier.With(args{"device": device.Name})
	case r.NoRoute != "":
		return cause.Underlay.With(nil)
	case subnet.Contains(e.Remote) && home != device && home.Name != "lo" && home.Kind != "dummy":
		return cause.UnderlayDiverted.With(args{"device": device.Name, "address": subnet, "home": home.Name})
	case hop == nil:
	case hop.Unresolved() && r.Hop == e.Remote && outsideSubnet:
		return cause.UnderlayWideMask.With(args{"device": device.Name, "route": l.connected(device, e.Remote), "address": subnet})
	case r.HopSilent:
		return cause.UnderlayStaticNeighbor.With(args{"hop": r.Hop, "mac": hop.MAC, "device": device.Name})
	case hop.Unresolved() && r.Hop != e.Remote:
		return cause.UnderlayGateway.With(args{"hop": r.Hop})
	}
	return cause.Cause{}
}

// routedByRule names a routing rule that gives VXLAN a route of its own. The answers to other packets then say nothing about its path.
func (l *local) routedByRule(e ends, port uint16) cause.Cause {
	r := l.Remotes[e.Remote]
	if r == nil || !r.ByRule {
		return cause.Cause{}
	}
	return cause.UnderlayByRule.With(args{"hop": r.Hop, "device": r.Route.Device, "port": port})
}

// connected returns the longest prefix that puts an address on the link of a device.
func (l *local) connected(device *facts.Link, a netip.Addr) (best netip.Prefix) {
	for _, r := range l.Host.Routes {
		if r.Link == device.Index && !r.Gateway.IsValid() && r.Dst.Contains(a) && r.Dst.Bits() > best.Bits() {
			best = r.Dst
		}
	}
	return cmp.Or(best, netip.PrefixFrom(a, a.BitLen())) // it is in another table
}
