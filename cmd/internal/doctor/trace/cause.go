package trace

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/cmd/internal/doctor/verdict"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/fix"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/internal/vxlans"
)

// The functions in this file name the cause of a loss. The kernel's reason decides: a fault in the scene counts only if it fits
// that reason, or if there is none.

// fits reports whether a fault that causes drops with one of the reasons may be the cause.
func (s *scene) fits(reasons ...string) bool {
	return s.drop == nil || s.drop.Reason == kerneldrops.Unspecified || slices.Contains(reasons, s.drop.Reason)
}

func (s *scene) because(reasons ...string) bool {
	return s.drop != nil && slices.Contains(reasons, s.drop.Reason)
}

func (s *scene) drops(check, reason, remedy string) *overlaydv1.Step {
	return verdict.Drops(check, "drops "+s.what, reason, remedy)
}

func (s *scene) see(format string, args ...any) string {
	return "see `" + s.place.command(fmt.Sprintf(format, args...)) + "`"
}

// cause returns the step at which the packet is lost, or nil if the scene has no fault.
func (s *scene) cause() *overlaydv1.Step {
	for _, suspect := range []func() *overlaydv1.Step{s.inVeth, s.inBridge, s.inTunnel, s.onEntry, s.inFirewall, s.inRouting, s.atSocket, s.onExit, s.byKernel} {
		if step := suspect(); step != nil {
			return step
		}
	}
	return nil
}

// dead returns the step for a device that passes nothing, or nil.
func (s *scene) dead(d *device) *overlaydv1.Step {
	if d == nil || d.up && d.carrier || d.up && d.kind == "loopback" {
		return nil
	}
	name := d.name
	if d.up && d.peer != nil && !d.peer.up {
		d, name = d.peer, d.peer.name
	}
	if d.place != s.place {
		name += " of " + d.place.Name
	}
	if d.up {
		return s.drops("interface", fmt.Sprintf("the device %s has no carrier", name), "see `"+d.place.command("ip link show "+printable.Shell(d.name))+"`, and its other end")
	}
	return s.drops("interface", fmt.Sprintf("the device %s is down", name), "run `"+d.place.command("ip link set "+printable.Shell(d.name)+" up")+"`")
}

// narrow returns the step for a device whose MTU the packet exceeds, or nil.
func (s *scene) narrow(d *device) *overlaydv1.Step {
	const slack = 4 // the kernel leaves room for a VLAN tag
	if d == nil || s.packet.outer.valid() || s.packet.size <= d.mtu+slack {
		return nil
	}
	return s.drops(verdict.CheckSize, fmt.Sprintf("it has %d bytes, and the MTU of %s in %s is %d", s.packet.size, d.name, d.place.Name, d.mtu),
		"give all devices of the network the same MTU")
}

func (s *scene) inVeth() *overlaydv1.Step {
	if s.seen == nil || !s.seen.out || s.seen.device.peer == nil {
		return nil
	}
	peer := s.seen.device.peer
	if step := cmp.Or(s.dead(peer), s.narrow(peer)); step != nil || !peer.xdp || !s.fits("XDP") {
		return step
	}
	return s.drops("xdp", fmt.Sprintf("%s of %s has an XDP program, and nothing comes out of it", peer.name, peer.place.Name), "see `"+peer.place.command("ip link show "+printable.Shell(peer.name))+"`")
}

// beyondVeth returns the step for a packet that the far end of the host's uplink refuses, or nil. If that is a veth, the kernel
// reports the drop for the near end.
func (s *scene) beyondVeth() *overlaydv1.Step {
	if !s.seen.leaves() || !s.place.isHost() || s.seen.device.kind != "veth" || s.drop == nil || !strings.Contains(s.drop.Function, "dev_forward_skb") {
		return nil
	}
	to, name := s.flow.Dst.Addr(), s.seen.device.name
	step := s.drops("path", fmt.Sprintf("it leaves this host intact by the veth %s, whose other end is down or has a smaller MTU%s", name, s.evidence()),
		fmt.Sprintf("give the other end of %s the MTU %d, and set it up; `overlayctl doctor %v` measures the path", name, s.seen.device.mtu, to))
	step.Place, step.KernelReason = "path to "+to.String(), s.drop.Reason
	return step
}

func (s *scene) inBridge() *overlaydv1.Step {
	b := s.bridge
	if b == nil {
		return nil
	}
	name := b.device.name
	switch {
	case !b.device.up:
		return s.dead(b.device)
	case s.because("NETFILTER_DROP") && !b.rules.Dropped && !b.rules.Unsure && s.stack == nil:
		return s.drops("firewall", "a rule for bridged frames on "+name+" drops it", s.see("nft list ruleset bridge")+", or `ebtables-save`")
	case s.stack != nil:
		return nil
	case s.because("NETFILTER_DROP"), b.rules.Dropped && s.fits() && (s.drop != nil || !s.traced):
		step := s.rule(b.rules)
		step.Reason += "; br_netfilter passes the frames of the bridge " + name + " to that chain"
		return step
	case s.because("BRIDGE_INGRESS_STP_STATE"):
		return s.drops("bridge", fmt.Sprintf("the port %s of the bridge %s is not forwarding", nameOf(b.in), name), s.see("bridge link"))
	case !s.fits("NO_TX_TARGET", "PKT_TOO_BIG"):
		return nil
	case b.out != nil && b.out == b.in && !b.hairpin:
		return s.drops("bridge", fmt.Sprintf("it has to leave the bridge %s by %s, the port on which it came in, and hairpin mode is off there", name, b.in.name),
			"run `"+s.place.command("bridge link set dev "+printable.Shell(b.in.name)+" hairpin on")+"`; for Kubernetes, set hairpinMode in the CNI configuration")
	case b.apart:
		return s.drops("bridge", fmt.Sprintf("the ports %s and %s of the bridge %s are isolated", b.in.name, b.out.name, name), s.see("bridge -d link"))
	}
	if step := cmp.Or(s.dead(b.out), s.narrow(b.out)); step != nil {
		return step
	}
	if b.out != nil {
		return s.drops("bridge", fmt.Sprintf("the bridge %s has %v at the port %s, and the frame does not reach %v there", name, s.packet.dstMAC, b.out.name, s.packet.Dst.Addr()),
			s.see("bridge -d link")+" for the state of the ports, `bridge vlan`, and `bridge fdb`")
	}
	reason := fmt.Sprintf("the bridge %s does not have the address %v, and none of its ports leads there", name, s.packet.Dst.Addr())
	var down []string
	for _, d := range s.place.sorted() {
		if d.bridge == b.device && !(d.up && d.carrier) {
			down = append(down, d.name)
		} else if d.vxlan != nil && d.bridge == nil && len(d.addresses) == 0 {
			reason += fmt.Sprintf("; the VXLAN device %s is not a port of any bridge", d.name)
		}
	}
	if len(down) > 0 {
		reason += "; these ports are down: " + merge.List(down)
	}
	return s.drops("bridge", reason, "check the address, and "+s.see("bridge link"))
}

// stale is the remedy for entries that another program writes.
const stale = "the program that manages the overlay writes these entries, such as flanneld or dockerd: see its log, and whether it reaches the other nodes (Swarm: TCP and UDP port 7946)"

func (s *scene) inTunnel() *overlaydv1.Step {
	t := s.tunnel
	if t == nil || !s.fits("NO_TX_TARGET", "VXLAN_NO_REMOTE") {
		return nil
	}
	name, asks := t.device.name, s.role == question
	switch {
	case asks && t.device.vxlan.Proxy && !t.proxied:
		return s.drops("neighbor", fmt.Sprintf("the VXLAN device %s answers from its neighbour table, which has no entry for %v", name, s.packet.Dst.Addr()),
			"check that a container has that address; "+stale)
	case len(t.remotes) > 0, t.device.vxlan.FlowBased:
		return nil
	case asks:
		return s.drops("neighbor", fmt.Sprintf("the VXLAN device %s has no neighbour entry for %v, and no default FDB entry by which to flood the request", name, s.packet.Dst.Addr()),
			s.see("ip neigh show dev %s", printable.Shell(name))+"; "+stale)
	}
	return s.drops("fdb", fmt.Sprintf("the VXLAN device %s has no FDB entry for %v, so it knows no VTEP to send it to", name, s.packet.dstMAC),
		s.see("bridge fdb show dev %s", printable.Shell(name))+"; "+stale)
}

// onEntry checks what happens to a frame before its IP header counts.
func (s *scene) onEntry() *overlaydv1.Step {
	if s.stack == nil || s.stack.in == nil || s.bridge != nil {
		return nil
	}
	switch in := s.stack.in; {
	case s.seen.addressed || !in.ethernet || !s.fits("OTHERHOST"):
	case len(slices.DeleteFunc(slices.Clone(in.addresses), func(p netip.Prefix) bool { return p.Addr().IsLinkLocalUnicast() })) == 0 && !s.stack.route.local:
		return s.drops("bridge", fmt.Sprintf("the device %s is not a port of any bridge, and has no address", in.name), "attach it to the bridge of its network: "+s.see("ip link"))
	case s.packet.outer.valid():
	case s.flow.Protocol != protoNeighbor:
		return s.drops("neighbor", fmt.Sprintf("it is for the MAC address %v, but %s has %v", s.packet.dstMAC, in.name, in.mac),
			"the sender's neighbour entry is stale or wrong: see `ip neigh` there, and `bridge fdb` on its host")
	case !s.stack.route.local:
		return s.drops("neighbor", fmt.Sprintf("no device behind %s has the address %v", in.name, s.flow.Dst.Addr()), "check the address, and the sender's route")
	}
	return nil
}

// rule returns the step for a drop by the firewall.
func (s *scene) rule(r firewall.Result) *overlaydv1.Step {
	steps := verdict.Filtered(firewall.Handshake{Request: firewall.Result{Dropped: true, Rule: r.Rule, Packet: r.Packet}}, nil, s.place.command)
	step := steps[0]
	if step.Decision = "its firewall drops " + s.what; !r.Dropped {
		step.Reason = "probably " + step.Reason
	}
	if f := s.flow; s.packet.outer.valid() && f.Protocol == header.ProtoUDP && s.place.isHost() {
		allow := fix.Rule{Protocol: "udp", Port: f.Dst.Port(), Dst: fix.Hosts([]netip.Addr{f.Dst.Addr()})}
		if s.stack != nil && s.stack.in != nil {
			allow.Src, allow.Dst, allow.Via = fix.Hosts([]netip.Addr{f.Src.Addr()}), nil, s.stack.in.name
		}
		step.Remedy = cmp.Or(fix.At(r.Rule).Allow(fix.Host(), allow).String(), step.Remedy)
	}
	return step
}

func (s *scene) inFirewall() *overlaydv1.Step {
	k := s.stack
	switch {
	case k == nil:
	case s.because("NETFILTER_DROP") && k.tableFull && s.drop.Conn == kerneldrops.ConnNone && !strings.Contains(s.drop.Function, "_do_"): // as in nft_do_chain
		return s.drops("conntrack", "the conntrack table is full", "raise the sysctl net.netfilter.nf_conntrack_max; `overlayctl doctor` says what fills the table")
	case s.because("NETFILTER_DROP") && (k.rules.Dropped || k.rules.Unsure):
		return s.rule(k.rules)
	case s.because("NETFILTER_DROP") && s.flow.Protocol == protoNeighbor:
		return s.drops("firewall", "a firewall rule for ARP or ICMPv6 drops it", s.see("nft list ruleset"))
	case s.because("NETFILTER_DROP"):
		return s.drops("firewall", "netfilter drops it by a rule that explain cannot evaluate, or because conntrack or NAT fails", s.see("nft list ruleset")+", `iptables-save -c` and `conntrack -S`")
	case k.rules.Dropped && s.fits() && (s.drop != nil || !s.traced) && k.noRoute == nil && (k.in == nil || k.route.local || k.forwards):
		return s.rule(k.rules)
	}
	return nil
}

func (s *scene) inRouting() *overlaydv1.Step {
	k := s.stack
	if k == nil {
		return nil
	}
	src, dst := s.flow.Src.Addr(), k.after.Dst.Addr()
	switch {
	case errors.Is(s.failed, unix.EADDRINUSE), errors.Is(s.failed, unix.EADDRNOTAVAIL) && s.place.owner(src) != nil, errors.Is(s.failed, unix.EAGAIN):
		return verdict.Drops("port", "cannot send "+s.what, "it has no free source port", s.see("ss -s")+", and widen the sysctl net.ipv4.ip_local_port_range there")
	case k.in != nil && (k.rpFilter && s.fits("IP_RPFILTER") || s.because("IP_RPFILTER")):
		reason := fmt.Sprintf("it comes in on %s, there is no route back to %v, and rp_filter is on", k.in.name, src)
		if k.back != nil {
			reason = fmt.Sprintf("it comes in on %s, the route back to %v uses %s, and rp_filter is strict", k.in.name, src, k.back.name)
		}
		return s.drops("rp_filter", reason, "correct the route: "+s.see("ip route get %v", src)+"; or set the sysctl net.ipv4.conf.all.rp_filter to 2")
	case s.flow.Protocol == protoNeighbor:
	case k.in != nil && k.in.kind != "loopback" && s.place.owner(src) != nil && s.fits("IP_LOCAL_SOURCE"):
		return s.drops("address", fmt.Sprintf("its source %v is also the address of %s here", src, s.place.owner(src).name), "remove the duplicate address: "+s.see("ip address"))
	case k.in != nil && !k.route.local && !k.forwards && s.fits("IP_INADDRERRORS"):
		key := map[bool]string{true: "net.ipv4.ip_forward", false: "net.ipv6.conf.all.forwarding"}[dst.Is4()]
		if k.onlyHere {
			key = "net/ipv4/conf/" + k.in.name + "/forwarding" // a device's name may have dots
		}
		if !s.place.isHost() {
			return s.drops("address", fmt.Sprintf("it does not have the address %v, and does not forward (%s)", dst, key), s.see("ip address"))
		}
		return s.drops("forward", fmt.Sprintf("IP forwarding is off for %s (sysctl %s), and %v is not an address of this host", k.in.name, key, dst), fix.Sysctl(fix.Host(), key, 1).String())
	case k.noRoute != nil && s.fits("IP_INNOROUTES", "IP_OUTNOROUTES", "IP_INADDRERRORS"):
		reason := fmt.Sprintf("it has no route to %v", dst)
		for errno, kind := range map[unix.Errno]string{unix.EINVAL: "blackhole", unix.EACCES: "prohibit", unix.EHOSTUNREACH: "unreachable"} {
			if errors.Is(k.noRoute, errno) {
				reason = fmt.Sprintf("a route or a routing rule of the type %s covers %v", kind, dst)
			}
		}
		for _, d := range s.place.sorted() {
			if !d.up && errors.Is(k.noRoute, unix.ENETUNREACH) && (d.vxlan != nil || d.kind == "veth" || len(d.addresses) > 0) {
				reason += "; the device " + d.name + " is down"
			}
		}
		if k.in == nil && src.IsValid() && !src.IsUnspecified() && s.place.owner(src) == nil && s.packet.outer.valid() {
			return s.drops("address", fmt.Sprintf("the VXLAN device sends from %v, which is not an address of this host", src), "recreate the device with the host's present address, or restart the program that manages it")
		}
		return s.drops("route", reason, s.see("ip route")+" and `ip rule`")
	case k.ipsec && (s.because("XFRM_POLICY") || errors.Is(s.failed, unix.EPERM) && s.drop == nil):
		return s.drops("ipsec", "an IPsec policy blocks it, or requires encryption that it lacks", s.see("ip xfrm policy"))
	case k.ipsec && s.drop != nil && (strings.Contains(s.drop.Function, "dst_discard") || strings.Contains(s.drop.Function, "xfrm")):
		return s.drops("ipsec", "an IPsec policy requires encryption, and no state has a key for it", s.see("ip xfrm state")+" and /proc/net/xfrm_stat")
	}
	return nil
}

func (s *scene) atSocket() *overlaydv1.Step {
	k := s.stack
	if k == nil || k.in == nil || !k.route.local || s.flow.Protocol == protoNeighbor {
		return nil
	}
	if s.packet.outer.valid() {
		return s.atVTEP()
	}
	switch {
	case s.because("SOCKET_RCVBUFF", "PROTO_MEM"):
		return s.drops("socket", fmt.Sprintf("the receive buffer of the socket on port %d is full: its program reads too slowly, or not at all", k.after.Dst.Port()),
			s.see("ss -uanmp")+"; find out why the program is slow, or raise its SO_RCVBUF and the sysctl net.core.rmem_max")
	case s.role == reply, k.listens && !s.because("NO_SOCKET"), !s.fits("NO_SOCKET", "TCP_LISTEN_OVERFLOW"):
		return nil
	case s.flow.Protocol == header.ProtoUDP && s.traced && s.drop == nil: // a connected socket has taken it
		return nil
	}
	p := s.filtered()
	p.In, p.Dst, p.DstPort = k.in.name, k.after.Dst.Addr(), k.after.Dst.Port()
	step := verdict.Unheard(map[bool]string{true: HostName, false: "the container"}[s.place.isHost()], p, k.listeners)
	return verdict.Redirected(step, s.flow.Dst, k.after.Dst, k.dnat, s.place.command)
}

// atVTEP checks the decapsulation of a datagram that has passed the firewall.
func (s *scene) atVTEP() *overlaydv1.Step {
	k, port, vni := s.stack, s.flow.Dst.Port(), s.packet.vni
	if s.flow.Protocol != header.ProtoUDP {
		return nil
	}
	var all []string
	var match *vxlans.Device
	for i, d := range k.vxlans {
		if all = append(all, fmt.Sprintf("%s has VNI %d on port %d", d.Name, d.VNI, d.Port)); d.Port == port && (d.VNI == vni || d.VNI == 0 || d.Own) {
			match = &k.vxlans[i]
		}
	}
	others := "; it has no VXLAN device"
	if len(all) > 0 {
		others = "; " + merge.List(all)
	}
	switch {
	case !s.fits("NO_SOCKET", "VXLAN_VNI_NOT_FOUND"):
	case match != nil && !match.Up:
		return s.drops("interface", fmt.Sprintf("the VXLAN device %s is down", match.Name), "set it up")
	case !k.listens:
		return s.drops("vxlan_port", fmt.Sprintf("nothing listens on UDP port %d%s", port, others), "give the VXLAN devices of all hosts the same port")
	case match == nil && (s.drop != nil || !s.traced && slices.ContainsFunc(k.vxlans, func(d vxlans.Device) bool { return d.Port == port })):
		return s.drops("vni", fmt.Sprintf("no VXLAN device has VNI %d on UDP port %d%s", vni, port, others), "give the network the same VNI on all hosts, or correct the sender's FDB entry if the destination is on another host")
	}
	return nil
}

// onExit checks the device by which the packet is routed out.
func (s *scene) onExit() *overlaydv1.Step {
	k := s.stack
	if k == nil || k.route.local || k.route.out == nil {
		return nil
	}
	if step := s.dead(k.route.out); step != nil && !s.because("TC_INGRESS", "IP_INHDR") {
		return step
	}
	if step := s.narrow(k.route.out); step != nil && s.fits("PKT_TOO_BIG") {
		return step
	}
	if s.waits() {
		return s.drops("neighbor", fmt.Sprintf("the next hop %v does not answer ARP or neighbour discovery on %s", k.nextHop(), k.route.out.name),
			"check that the address is right and its owner is up: "+s.see("ip route get %v", k.after.Dst.Addr()))
	}
	return nil
}

// encrypted reports whether an encapsulated packet has vanished into IPsec.
func (s *scene) encrypted() bool {
	return s.via != nil && s.stack != nil && s.stack.ipsec && s.cause() == nil
}

// waits reports whether the packet is lost because its next hop is not resolved.
func (s *scene) waits() bool {
	k := s.stack
	return k != nil && !k.route.local && k.route.out != nil && (k.unresolved && s.fits("NEIGH_QUEUEFULL") || s.because("NEIGH_FAILED"))
}

// byKernel words a drop that no fault in the scene accounts for.
func (s *scene) byKernel() *overlaydv1.Step {
	d := s.drop
	if d == nil {
		return nil
	}
	check, remedy, name := "kernel", "", printable.Shell(d.DeviceName)
	switch {
	case d.Reason == "TC_INGRESS", d.Reason == "TC_EGRESS":
		check, remedy = "tc", s.see("tc filter show dev %s %s", name, strings.ToLower(d.Reason[3:]))+" and `bpftool net`"
	case kerneldrops.Queue(d.Reason):
		check, remedy = "tc", s.see("tc -s qdisc show dev %s", name)
	case d.Reason == "NEIGH_CREATEFAIL":
		check, remedy = "neighbor", "raise the sysctls net.ipv4.neigh.default.gc_thresh2 and gc_thresh3"
	case d.Reason == "VXLAN_ENTRY_EXISTS", d.Reason == "LOCAL_MAC":
		check, remedy = "fdb", fmt.Sprintf("look for %v in `bridge fdb` and `ip link` on both hosts; cloned machines may give their VXLAN devices the same MAC address", s.packet.srcMAC)
	case d.Reason == "UDP_CSUM" && s.packet.outer.valid():
		check, remedy = "checksum", fmt.Sprintf("on %v, turn off checksum offload for the VXLAN device or the uplink: `ethtool -K DEVICE tx-checksum-ip-generic off`", s.flow.Src.Addr())
	case d.Reason == "VXLAN_INVALID_HDR":
		remedy = "give the VXLAN devices of all hosts the same flags, such as gbp: see `ip -d link show type vxlan`"
	}
	return s.drops(check, kerneldrops.Explain(d.Reason, d.Function).Text, remedy)
}

// evidence returns what was observed, as clauses to append to a reason.
func (s *scene) evidence() (text string) {
	if d := s.drop; d != nil {
		if text = "; the kernel reports " + d.Reason; d.Function != "" {
			text += " in " + d.Function
		}
		if d.DeviceName != "" && d.DeviceName != "lo" {
			text += " on " + d.DeviceName
		}
	}
	if s.failed != nil && s.seen == nil {
		text += "; the socket reports \"" + s.failed.Error() + "\""
	}
	return text
}
