package trace

import (
	"cmp"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// readStack examines the IP stack, and sets s.stack. in is nil for a packet that starts here. client is the address to which conntrack
// sends a reply, if that is known. Like all functions in this file, it acts in the namespace of the calling thread.
func (s *scene) readStack(in *device, client netip.AddrPort) {
	k := &stackScene{in: in, after: s.flow}
	s.stack = k
	src, dst := s.flow.Src.Addr(), s.flow.Dst.Addr()
	if in != nil && src.Is4() {
		s.readReversePath()
	}
	if s.flow.Protocol == protoNeighbor {
		k.route.local = s.place.owner(dst) != nil
		return
	}
	k.forwards = sysctl.Int("net/ipv6/conf/all/forwarding") != 0
	if dst.Is4() && in != nil {
		k.forwards = sysctl.Int("net/ipv4/conf/"+in.Name+"/forwarding") != 0
		k.forwardsGlobally = sysctl.Int("net/ipv4/ip_forward") != 0
	}
	s.readRoute(s.flow)
	s.readFirewall(client)

	limit := sysctl.Int("net/netfilter/nf_conntrack_max")
	k.tableFull = limit > 0 && sysctl.Int("net/netfilter/nf_conntrack_count") >= limit-limit/100
	k.ipsec = covered(k.after)
	if k.noRoute != nil && s.place.isHost() {
		k.noRA = IgnoresRA(k.after.Dst.Addr())
	}
	switch {
	case k.route.local:
		k.readSockets(s.packet.outer.valid())
	case k.route.out != nil:
		k.readNextHop()
	}
}

// readReversePath finds out whether rp_filter drops an incoming IPv4 packet.
func (s *scene) readReversePath() {
	const off, strict = 0, 1
	k := s.stack
	back, err := lookUp(Flow{Dst: s.flow.Src}, nil, 0)
	mode := max(sysctl.Int("net/ipv4/conf/all/rp_filter"), sysctl.Int("net/ipv4/conf/"+k.in.Name+"/rp_filter"))
	k.back = s.place.devices[back.Index]
	noRouteBack := err != nil
	asymmetric := k.back != k.in && k.in.Kind != "loopback"
	k.rpFilter = mode > off && noRouteBack || mode == strict && asymmetric
}

// readRoute looks up the route of a flow.
func (s *scene) readRoute(f Flow) {
	k := s.stack
	var mark uint32
	if s.drop != nil {
		mark = s.drop.Mark
	}
	k.route, k.noRoute = lookUp(f, k.in, mark)
	// With an input device, the kernel also checks the source and whether the device forwards. Those faults have their own
	// messages, so the lookup is repeated with only the destination.
	refusedOnInput := k.in != nil && (k.rpFilter || !k.forwards || k.in.Kind == "loopback")
	if k.noRoute != nil && (refusedOnInput || s.role == reply) {
		k.route, k.noRoute = lookUp(Flow{Protocol: f.Protocol, Dst: f.Dst}, nil, mark)
	}
	k.route.out = s.place.devices[k.route.Index]
}

// readFirewall finds the destination after DNAT, routes the packet again if that differs, and records the firewall's verdict.
func (s *scene) readFirewall(client netip.AddrPort) {
	k := s.stack
	rules, err := firewall.Read(firewall.Filtering)
	if err != nil {
		rules = new(firewall.Ruleset) // a drop then has no rule
	}
	p, firstHook := s.filtered(), firewall.Prerouting
	p.In, p.FromLocal, p.ToLocal = nameOf(k.in), k.in == nil, k.route.local
	if k.in == nil {
		firstHook, p.Out = firewall.Output, nameOf(k.route.out)
	}
	k.after.Dst = s.destinationAfterNAT(rules.Through(p, firstHook), client)
	k.dnat = rules.DNATRule(p)
	if k.after != s.flow {
		s.readRoute(k.after)
	}
	k.rules = k.throughHooks(rules, p, firstHook)
	if s.drop != nil && s.drop.Conn == kerneldrops.ConnNone {
		// Conntrack has not seen the other direction, or the packet has not reached conntrack.
		p.State = firewall.Invalid
		if r := k.throughHooks(rules, p, firstHook); r.Dropped && !k.rules.Dropped {
			k.rules = r
		}
	}
}

// destinationAfterNAT uses the most reliable source that it has: the kernel's drop, then the client of a reply, then the rules.
func (s *scene) destinationAfterNAT(predicted firewall.Result, client netip.AddrPort) netip.AddrPort {
	dropHasAddress := s.drop != nil && s.drop.Destination.IsValid()
	isPing := s.flow.Protocol == header.ProtoICMP
	switch {
	case dropHasAddress && !isPing && s.drop.Protocol == s.flow.Protocol:
		return netip.AddrPortFrom(s.drop.Destination, s.drop.Port)
	case dropHasAddress && isPing && !s.packet.outer.valid():
		return netip.AddrPortFrom(s.drop.Destination, s.flow.Dst.Port())
	case client.IsValid():
		return client
	case len(predicted.Targets) > 0:
		return netip.AddrPortFrom(predicted.Packet.Dst, predicted.Packet.DstPort)
	}
	return s.flow.Dst
}

// throughHooks passes a packet through the first hook as it is, and through the later hooks with its destination and route after DNAT.
func (k *stackScene) throughHooks(rules *firewall.Ruleset, p firewall.Packet, first firewall.Hook) firewall.Result {
	early := rules.Through(p, first)
	p = early.Packet
	p.Dst, p.DstPort = k.after.Dst.Addr(), k.after.Dst.Port()
	p.ToLocal, p.Out = k.route.local, nameOf(k.route.out)
	switch {
	case k.in == nil:
		return early.Or(rules.Through(p, firewall.Postrouting))
	case k.route.local:
		p.Out = ""
		return early.Or(rules.Through(p, firewall.Input))
	}
	return early.Or(rules.Through(p, firewall.Forward, firewall.Postrouting))
}

// readNextHop finds out why the route was chosen, and whether its next hop is resolved.
func (k *stackScene) readNextHop() {
	k.way = routeBy(k.after, k.in, k.route.out)
	if k.route.out.ethernet {
		n := neighbor(k.route.out, k.nextHop())
		k.unresolved = n != nil && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	}
}

func (k *stackScene) nextHop() netip.Addr { return cmp.Or(k.route.gateway, k.after.Dst.Addr()) }

// detours reports whether the route leads to a gateway, although the destination is in a subnet of the outgoing device.
func (k *stackScene) detours() bool {
	dst := k.after.Dst.Addr()
	onLink := slices.ContainsFunc(k.route.out.Addresses, func(p netip.Prefix) bool { return p.Contains(dst) })
	return onLink && k.nextHop() != dst
}

func (k *stackScene) readSockets(tunnel bool) {
	f := k.after
	if f.Protocol == header.ProtoICMP {
		ignoreAll := "net/ipv6/icmp/echo_ignore_all"
		if f.Dst.Addr().Is4() {
			ignoreAll = "net/ipv4/icmp_echo_ignore_all"
		}
		k.listens = sysctl.Int(ignoreAll) == 0
		return
	}
	if tunnel {
		k.vxlans, _ = vxlans.List() // they only add names
	}
	own, other := "tcp", "udp"
	if f.Protocol == header.ProtoUDP {
		own, other = other, own
	}
	k.listeners, _ = holders.Listeners(f.Protocol)
	k.listens = slices.ContainsFunc(k.listeners, func(l holders.Listener) bool { return l.Takes(f.Dst, nameOf(k.in)) && !l.Full })
	if k.listens {
		return
	}
	bound := holders.Bound(own, f.Dst)
	hasPort := func(l holders.Listener) bool { return l.At.Port() == f.Dst.Port() }
	k.listens = bound && len(k.listeners) == 0 // the kernel may lack sock_diag
	k.connected = bound && own == "udp" && !slices.ContainsFunc(k.listeners, hasPort)
	k.otherProtocol = holders.Bound(other, f.Dst)
}

// covered reports whether an IPsec policy blocks or transforms a flow.
func covered(f Flow) bool {
	policies, _ := nldump.IPsecPolicies(nl.GetIPFamily(f.Dst.Addr().AsSlice())) // a kernel may lack IPsec
	has := func(n *net.IPNet, a netip.AddrPort) bool {
		return n == nil || n.IP.IsUnspecified() || !a.Addr().IsValid() || n.Contains(a.Addr().AsSlice())
	}
	return slices.ContainsFunc(policies, func(x netlink.XfrmPolicy) bool {
		matchesAddresses := has(x.Src, f.Src) && has(x.Dst, f.Dst)
		matchesProtocol := x.Proto == 0 || uint8(x.Proto) == f.Protocol
		matchesPort := x.DstPort == 0 || x.DstPort == int(f.Dst.Port())
		hasEffect := x.Action != netlink.XFRM_POLICY_ALLOW || len(x.Tmpls) > 0
		return matchesAddresses && matchesProtocol && matchesPort && hasEffect
	})
}
