package trace

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/kerneldrops"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/holders"
	"github.com/overlayd/overlayd/internal/vxlans"
)

// scene is the state of the kernel around the place where a packet was last seen.
type scene struct {
	place   *Place
	what    string // names the packet, such as "the reply"
	role    role
	packet  packet
	flow    Flow              // as the kernel handles it here: the outer one in a tunnel
	seen    *sighting         // nil = it was not seen in this place
	drop    *kerneldrops.Drop // nil = the kernel reported none
	failed  error             // of the socket that sends it
	traced  bool              // the kernel's drops were read
	via     *device           // the VXLAN device that has encapsulated it, if it was not seen since
	tunnels []*device         // the watched VXLAN devices that have its VNI

	stack  *stackScene
	bridge *bridgeScene
	tunnel *tunnelScene
}

// stackScene is what the IP stack does with the packet.
type stackScene struct {
	in      *device // nil = it starts here
	after   Flow    // after DNAT
	route   route
	way     *Way // the reason for route; nil = it is local, or not known
	noRoute error
	noRA    cause.Args // the result of IgnoresRA
	rules   firewall.Result
	dnat    *firewall.Rule // nil = none is known

	forwards   bool
	onlyHere   bool    // forwarding is on for the namespace, so only the device can have it off
	rpFilter   bool    // would drop it
	back       *device // of the route to the source; nil = none
	tableFull  bool    // of conntrack
	ipsec      bool    // a policy covers it
	unresolved bool    // the next hop has no usable neighbour entry

	listens   bool
	listeners []holders.Listener
	vxlans    []vxlans.Device // whose sockets are here
}

// bridgeScene is what a bridge does with the frame.
type bridgeScene struct {
	device  *device
	in, out *device // ports; nil = the bridge itself, and none that is known
	hairpin bool    // of in
	apart   bool    // both ports are isolated
	rules   firewall.Result
}

// tunnelScene is what a VXLAN device does with the frame.
type tunnelScene struct {
	device  *device
	remotes []netip.Addr
	vteps   []string // of all its FDB entries
	proxied bool     // the device has a neighbour entry from which it answers the request
}

// The functions below act in the namespace of the calling thread.

// route is the kernel's answer to a route lookup.
type route struct {
	local              bool
	index, table, bits int
	metric             int
	protocol           netlink.RouteProtocol
	out                *device
	source, gateway    netip.Addr
}

// lookUp asks for the route of a flow that comes in by a device, or that starts here. Package netlink cannot pass the ports,
// which routing rules may match.
func lookUp(f Flow, in *device, mark uint32) (route, error) { return askRoute(f, in, mark, 0) }

// askRoute is lookUp with more flags of RTM_GETROUTE.
func askRoute(f Flow, in *device, mark, flags uint32) (r route, err error) {
	const attrProtocol, attrSrcPort, attrDstPort = 27, 28, 29
	dst := f.Dst.Addr()
	req, msg := nl.NewNetlinkRequest(unix.RTM_GETROUTE, unix.NLM_F_REQUEST), &nl.RtMsg{}
	msg.Family, msg.Dst_len = uint8(nl.GetIPFamily(dst.AsSlice())), uint8(dst.BitLen())
	msg.Flags = flags
	if dst.Is4() { // IPv6 always reports the table, and refuses that flag
		msg.Flags |= unix.RTM_F_LOOKUP_TABLE
	}
	req.AddData(msg)
	add := func(kind int, value []byte) { req.AddData(nl.NewRtAttr(kind, value)) }
	add(unix.RTA_DST, dst.AsSlice())
	add(unix.RTA_MARK, nl.Uint32Attr(mark))
	if src := f.Src.Addr(); src.IsValid() && !src.IsUnspecified() {
		msg.Src_len = msg.Dst_len
		add(unix.RTA_SRC, src.AsSlice())
	}
	if in != nil {
		add(unix.RTA_IIF, nl.Uint32Attr(uint32(in.index)))
	}
	if f.Protocol == header.ProtoTCP || f.Protocol == header.ProtoUDP {
		add(attrProtocol, []byte{f.Protocol})
		add(attrSrcPort, be.AppendUint16(nil, f.Src.Port()))
		add(attrDstPort, be.AppendUint16(nil, f.Dst.Port()))
	}
	answers, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE)
	if err != nil || len(answers) == 0 {
		return r, cmp.Or(err, error(unix.ENETUNREACH))
	}
	got := nl.DeserializeRtMsg(answers[0])
	kind := got.Type
	if errno, ok := map[uint8]error{unix.RTN_UNREACHABLE: unix.EHOSTUNREACH, unix.RTN_PROHIBIT: unix.EACCES, unix.RTN_BLACKHOLE: unix.EINVAL}[kind]; ok {
		return r, errno
	}
	attrs, err := nl.ParseRouteAttr(answers[0][unix.SizeofRtMsg:])
	for _, a := range attrs {
		switch a.Attr.Type {
		case unix.RTA_OIF:
			r.index = int(binary.NativeEndian.Uint32(a.Value))
		case unix.RTA_TABLE:
			r.table = int(binary.NativeEndian.Uint32(a.Value))
		case unix.RTA_PRIORITY:
			r.metric = int(binary.NativeEndian.Uint32(a.Value))
		case unix.RTA_GATEWAY:
			r.gateway = address(a.Value)
		case unix.RTA_VIA:
			r.gateway = address(a.Value[2:])
		case unix.RTA_PREFSRC:
			r.source = address(a.Value)
		}
	}
	r.local, r.bits, r.protocol = kind == unix.RTN_LOCAL, int(got.Dst_len), netlink.RouteProtocol(got.Protocol)
	return r, err
}

func sysctl(path ...string) int {
	b, _ := os.ReadFile(filepath.Join("/proc/sys/net", filepath.Join(path...))) // a kernel may lack it
	n, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	return n
}

func nameOf(d *device) string {
	if d == nil {
		return ""
	}
	return d.name
}

// readStack examines the IP stack. client is the address to which conntrack sends a reply, if that is known.
func (s *scene) readStack(in *device, client netip.AddrPort) {
	k := &stackScene{in: in, after: s.flow}
	s.stack = k
	src, dst := s.flow.Src.Addr(), s.flow.Dst.Addr()
	if in != nil && src.Is4() {
		back, err := lookUp(Flow{Dst: s.flow.Src}, nil, 0)
		level := max(sysctl("ipv4/conf/all/rp_filter"), sysctl("ipv4/conf", in.name, "rp_filter"))
		k.back = s.place.devices[back.index]
		k.rpFilter = level > 0 && err != nil || level == 1 && k.back != in && in.kind != "loopback"
	}
	if s.flow.Protocol == protoNeighbor {
		k.route.local = s.place.owner(dst) != nil
		return
	}
	var mark uint32
	if s.drop != nil {
		mark = s.drop.Mark
	}
	routeTo := func(f Flow) {
		// With the device, the kernel also checks the source and whether it forwards. Those have messages of their own.
		k.route, k.noRoute = lookUp(f, in, mark)
		if k.noRoute != nil && (in != nil && (k.rpFilter || !k.forwards || in.kind == "loopback") || s.role == reply) {
			k.route, k.noRoute = lookUp(Flow{Protocol: f.Protocol, Dst: f.Dst}, nil, mark)
		}
		k.route.out = s.place.devices[k.route.index]
	}
	k.forwards = sysctl("ipv6/conf/all/forwarding") != 0
	if dst.Is4() && in != nil {
		k.forwards, k.onlyHere = sysctl("ipv4/conf", in.name, "forwarding") != 0, sysctl("ipv4/ip_forward") != 0
	}
	routeTo(s.flow)
	rules, err := firewall.Read(firewall.Filtering)
	if err != nil {
		rules = new(firewall.Ruleset) // a drop then has no rule
	}
	p, first, before := s.filtered(), firewall.Prerouting, k.route
	p.In, p.FromLocal, p.ToLocal = nameOf(in), in == nil, k.route.local
	if in == nil {
		first, p.Out = firewall.Output, nameOf(k.route.out)
	}
	early := rules.Through(p, first)
	k.dnat = rules.DNATRule(p)
	switch after := early.Packet; {
	case s.drop != nil && s.drop.Destination.IsValid() && s.drop.Protocol != header.ProtoICMP && s.drop.Protocol == s.flow.Protocol:
		k.after.Dst = netip.AddrPortFrom(s.drop.Destination, s.drop.Port)
	case s.drop != nil && s.drop.Destination.IsValid() && s.flow.Protocol == header.ProtoICMP && !s.packet.outer.valid():
		k.after.Dst = netip.AddrPortFrom(s.drop.Destination, s.flow.Dst.Port())
	case client.IsValid():
		k.after.Dst = client
	case len(early.Targets) > 0:
		k.after.Dst = netip.AddrPortFrom(after.Dst, after.DstPort)
	}
	if k.after != s.flow {
		routeTo(k.after)
	}
	through := func(p firewall.Packet) firewall.Result {
		p.ToLocal = before.local
		early := rules.Through(p, first)
		p = early.Packet
		p.Dst, p.DstPort, p.ToLocal, p.Out = k.after.Dst.Addr(), k.after.Dst.Port(), k.route.local, nameOf(k.route.out)
		rest := []firewall.Hook{firewall.Forward, firewall.Postrouting}
		if in == nil {
			rest = rest[1:]
		} else if k.route.local {
			rest, p.Out = []firewall.Hook{firewall.Input}, ""
		}
		return early.Or(rules.Through(p, rest...))
	}
	k.rules = through(p)
	if s.drop != nil && s.drop.Conn == kerneldrops.ConnNone {
		const invalid firewall.State = 1 // conntrack has not seen the other direction, or the packet has not reached conntrack
		p.State = invalid
		if r := through(p); r.Dropped && !k.rules.Dropped {
			k.rules = r
		}
	}
	limit := sysctl("netfilter/nf_conntrack_max")
	k.tableFull = limit > 0 && sysctl("netfilter/nf_conntrack_count") >= limit-limit/100
	k.ipsec = covered(k.after)
	if k.noRoute != nil && s.place.isHost() {
		k.noRA = IgnoresRA(k.after.Dst.Addr())
	}
	if !k.route.local && k.route.out != nil {
		k.way = wayBy(k.after, in, k.route.out)
	}
	if k.route.local {
		k.readSockets(s.packet.outer.valid())
	} else if k.route.out != nil && k.route.out.ethernet {
		n := neighbor(k.route.out, k.nextHop())
		k.unresolved = n != nil && n.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) != 0
	}
}

func (k *stackScene) nextHop() netip.Addr { return cmp.Or(k.route.gateway, k.after.Dst.Addr()) }

// filtered returns the packet as a firewall sees it, without its devices.
func (s *scene) filtered() firewall.Packet {
	f := s.flow
	p := firewall.Packet{Src: f.Src.Addr(), Dst: f.Dst.Addr(), Protocol: f.Protocol, SrcPort: f.Src.Port(), DstPort: f.Dst.Port()}
	if s.packet.outer.valid() {
		p.Payload = string(be.AppendUint32([]byte{8, 0, 0, 0}, s.packet.vni<<8))
	} else if s.role != request {
		p.State, p.Reply = firewall.Established, s.role == reply
	}
	const translatedDestination = 0x20 // IPS_DST_NAT
	p.DNAT = s.drop != nil && s.drop.ConnStatus&translatedDestination != 0
	return p
}

func (k *stackScene) readSockets(tunnel bool) {
	f := k.after
	if f.Protocol == header.ProtoICMP {
		k.listens = sysctl(map[bool]string{true: "ipv4/icmp_echo_ignore_all", false: "ipv6/icmp/echo_ignore_all"}[f.Dst.Addr().Is4()]) == 0
		return
	}
	if tunnel {
		k.vxlans, _ = vxlans.List() // they only add names
	}
	k.listeners, _ = holders.Listeners(f.Protocol)
	if len(k.listeners) == 0 { // the kernel may lack sock_diag
		k.listens = holders.Bound(map[byte]string{header.ProtoTCP: "tcp", header.ProtoUDP: "udp"}[f.Protocol], f.Dst)
		return
	}
	k.listens = slices.ContainsFunc(k.listeners, func(l holders.Listener) bool { return l.Takes(f.Dst, nameOf(k.in)) && !l.Full })
}

// covered reports whether an IPsec policy blocks or transforms a flow.
func covered(f Flow) bool {
	policies, _ := netlink.XfrmPolicyList(nl.GetIPFamily(f.Dst.Addr().AsSlice())) // a kernel may lack IPsec
	has := func(n *net.IPNet, a netip.AddrPort) bool {
		return n == nil || n.IP.IsUnspecified() || !a.Addr().IsValid() || n.Contains(a.Addr().AsSlice())
	}
	return slices.ContainsFunc(policies, func(x netlink.XfrmPolicy) bool {
		return has(x.Src, f.Src) && has(x.Dst, f.Dst) && (x.Proto == 0 || uint8(x.Proto) == f.Protocol) && (x.DstPort == 0 || x.DstPort == int(f.Dst.Port())) &&
			(x.Action != netlink.XFRM_POLICY_ALLOW || len(x.Tmpls) > 0)
	})
}

// neighbor returns the entry for an address, or nil.
func neighbor(d *device, a netip.Addr) *netlink.Neigh {
	all, _ := netlink.NeighList(d.index, nl.GetIPFamily(a.AsSlice())) // the device may be gone
	if i := slices.IndexFunc(all, func(n netlink.Neigh) bool { return address(n.IP) == a }); i >= 0 {
		return &all[i]
	}
	return nil
}

func fdb(mac addr.MAC) []netlink.Neigh {
	all, _ := netlink.NeighList(0, unix.AF_BRIDGE) // fails without the bridge module
	return slices.DeleteFunc(all, func(n netlink.Neigh) bool { return !bytes.Equal(n.HardwareAddr, mac[:]) })
}

func (s *scene) readBridge(bridge, in *device) {
	b := &bridgeScene{device: bridge, in: in}
	s.bridge = b
	for _, n := range fdb(s.packet.dstMAC) {
		if n.MasterIndex == bridge.index && n.LinkIndex != bridge.index {
			b.out = s.place.devices[n.LinkIndex]
		}
	}
	flags := func(d *device) (f netlink.Protinfo) {
		if d != nil {
			f, _ = netlink.LinkGetProtinfo(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: d.index}}) // the port may be gone
		}
		return f
	}
	b.hairpin, b.apart = flags(in).Hairpin, flags(in).Isolated && flags(b.out).Isolated
	calls := map[bool]string{true: "bridge/bridge-nf-call-iptables", false: "bridge/bridge-nf-call-ip6tables"}[s.flow.Dst.Addr().Is4()]
	if rules, err := firewall.Read(firewall.Filtering); err == nil && s.flow.Protocol != protoNeighbor && sysctl(calls) != 0 {
		p := s.filtered()
		p.In, p.Out = bridge.name, bridge.name
		b.rules = rules.Through(p, firewall.Prerouting, firewall.Forward, firewall.Postrouting)
	}
}

func (s *scene) readTunnel(d *device) {
	t := &tunnelScene{device: d}
	s.tunnel = t
	for _, mac := range []addr.MAC{s.packet.dstMAC, {}} { // the zero address is the default entry
		for _, n := range fdb(mac) {
			if n.LinkIndex == d.index && n.IP != nil {
				t.remotes = append(t.remotes, address(n.IP))
			}
		}
		if len(t.remotes) > 0 {
			break
		}
	}
	entries, _ := netlink.NeighList(d.index, unix.AF_BRIDGE) // they only add details
	for _, n := range entries {
		if n.IP != nil && !slices.Contains(t.vteps, n.IP.String()) {
			t.vteps = append(t.vteps, n.IP.String())
		}
	}
	n := neighbor(d, s.packet.Dst.Addr())
	t.proxied = n != nil && len(n.HardwareAddr) > 0
}
