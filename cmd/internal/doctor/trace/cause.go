package trace

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/bandwidth"
	"github.com/overlayd/overlayd/internal/diagnosis/fix"
	"github.com/overlayd/overlayd/internal/kernel/vxlans"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/printable"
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

// step returns a step about the scene's packet. args add to the scene's own arguments, or replace them.
func (s *scene) step(outcome string, id cause.ID, args cause.Args) *overlaydv1.Step {
	own := cause.Args{"what": s.what, "enter": s.place.command(""), "source": s.flow.Src.Addr(), "destination": s.flow.Dst.Addr()}
	if s.stack != nil {
		own["destination"] = s.stack.after.Dst.Addr()
	}
	step := id.With(own).With(args).Step(outcome)
	step.Reply = s.role == reply
	return step
}

func (s *scene) drops(id cause.ID, args cause.Args) *overlaydv1.Step {
	return s.step(api.OutcomeDrops, id, args)
}

// cause returns the step at which the packet is lost, or nil if the scene has no fault.
func (s *scene) cause() *overlaydv1.Step {
	suspects := []func() *overlaydv1.Step{
		s.inVeth, s.inBridge, s.inTunnel, s.onEntry, s.inFirewall, s.inRouting, s.atSocket, s.onExit, s.byKernel,
	}
	for _, suspect := range suspects {
		if step := suspect(); step != nil {
			return step
		}
	}
	return nil
}

// dead returns the step for a device that passes nothing, or nil.
func (s *scene) dead(d *device) *overlaydv1.Step {
	if d == nil || d.Up && (d.Carrier || d.Kind == "loopback") {
		return nil
	}
	if d.Up && d.peer != nil && !d.peer.Up {
		d = d.peer
	}
	args := cause.Args{"device": d.Name, "enter": d.place.command("")}
	if d.place != s.place {
		args["owner"] = d.place.Name
	}
	if d.Up {
		return s.drops(cause.StepNoCarrier, args)
	}
	return s.drops(cause.StepDeviceDown, args)
}

// narrow returns the step for a device whose MTU the packet exceeds, or nil.
func (s *scene) narrow(d *device) *overlaydv1.Step {
	const slack = 4 // the kernel leaves room for a VLAN tag
	if d == nil || s.packet.outer.valid() || s.packet.size <= d.MTU+slack {
		return nil
	}
	return s.drops(cause.StepTooBig, cause.Args{
		"size": s.packet.size, "device": d.Name, "owner": d.place.Name, "mtu": d.MTU, "enter_device": d.place.command(""),
	})
}

func (s *scene) inVeth() *overlaydv1.Step {
	if s.seen == nil || !s.seen.out || s.seen.device.peer == nil {
		return nil
	}
	peer := s.seen.device.peer
	if step := cmp.Or(s.dead(peer), s.narrow(peer)); step != nil || !peer.XDP || !s.fits("XDP") {
		return step
	}
	return s.drops(cause.StepXDP, cause.Args{"device": peer.Name, "owner": peer.place.Name, "enter": peer.place.command("")})
}

// beyondVeth returns the step for a packet that the far end of the host's uplink refuses, or nil. If that is a veth, the kernel
// reports the drop for the near end.
func (s *scene) beyondVeth() *overlaydv1.Step {
	leavesByVeth := s.seen.leaves() && s.place.isHost() && s.seen.device.Kind == "veth"
	refused := s.drop != nil && strings.Contains(s.drop.Function, "dev_forward_skb")
	if !leavesByVeth || !refused {
		return nil
	}
	step := s.drops(cause.StepBeyondVeth, cause.Args{"device": s.seen.device.Name, "mtu": s.seen.device.MTU})
	step.Reason += s.evidence()
	step.Place, step.KernelReason = cause.PlacePathTo.Named(s.flow.Dst.Addr()), s.drop.Reason
	return step
}

func (s *scene) inBridge() *overlaydv1.Step {
	b := s.bridge
	if b == nil {
		return nil
	}
	args := cause.Args{
		"bridge": b.device.Name, "device": nameOf(b.in), "out": nameOf(b.out), "mac": s.packet.dstMAC, "destination": s.packet.Dst.Addr(),
	}
	switch {
	case !b.device.Up:
		return s.dead(b.device)
	case s.because("NETFILTER_DROP") && !b.rules.Dropped && !b.rules.Unsure && s.stack == nil:
		return s.drops(cause.StepBridgeRule, args)
	case s.stack != nil:
		return nil
	case s.because("NETFILTER_DROP"), b.rules.Dropped && s.fits() && (s.drop != nil || !s.traced):
		return s.rule(b.rules, b.device)
	case s.because("BRIDGE_INGRESS_STP_STATE"):
		return s.drops(cause.StepPortBlocked, args)
	case !s.fits("NO_TX_TARGET", "PKT_TOO_BIG"):
		return nil
	case b.out != nil && b.out == b.in && !b.hairpin:
		return s.drops(cause.StepBridgeHairpin, args)
	case b.isolated:
		return s.drops(cause.StepBridgeIsolated, args)
	}
	if step := cmp.Or(s.dead(b.out), s.narrow(b.out)); step != nil {
		return step
	}
	if b.out != nil {
		return s.drops(cause.StepBridge, args)
	}
	return s.noBridgePort(args)
}

// noBridgePort returns the step for a frame whose destination the bridge does not know. It names the ports that may have led there.
func (s *scene) noBridgePort(args cause.Args) *overlaydv1.Step {
	b := s.bridge
	var down []string
	for _, d := range s.place.sorted() {
		if d.bridge == b.device && !(d.Up && d.Carrier) {
			down = append(down, d.Name)
		} else if d.VXLAN != nil && d.bridge == nil && len(d.Addresses) == 0 {
			args["detached"] = d.Name
		}
	}
	args["down"] = printable.List(down)
	inside := slices.ContainsFunc(b.device.Addresses, func(p netip.Prefix) bool { return p.Contains(s.packet.Dst.Addr()) })
	if !inside && s.flow.Protocol != protoNeighbor { // the frame may be for a gateway, so its IP destination says nothing
		return s.drops(cause.StepBridgeUnknownMAC, args)
	}
	args["inside"] = inside
	return s.drops(cause.StepBridgeNoPort, args)
}

// tunnelArgs adds a VXLAN device to args, and the program that manages it. d may be nil.
func tunnelArgs(d *device, args cause.Args) cause.Args {
	args["device"], args["enter"], args[d.manager()] = "DEVICE", "", true
	if d != nil {
		args["device"], args["enter"] = d.Name, d.place.command("")
	}
	return args
}

// manager returns the program that configures a VXLAN device, as the fixes of the table call it. d may be nil.
func (d *device) manager() string {
	switch {
	case strings.HasPrefix(nameOf(d), "flannel"):
		return "flannel"
	case strings.HasSuffix(nameOf(d), ".calico"):
		return "calico"
	case d != nil && d.VXLAN.Proxy && !d.place.isHost():
		return "swarm"
	}
	return "other"
}

func (s *scene) inTunnel() *overlaydv1.Step {
	t := s.tunnel
	if t == nil || !s.fits("NO_TX_TARGET", "VXLAN_NO_REMOTE") {
		return nil
	}
	asks := s.role == question
	args := tunnelArgs(t.device, cause.Args{"destination": s.packet.Dst.Addr(), "mac": s.packet.dstMAC, "vteps": printable.List(t.vteps)})
	switch {
	case asks && t.device.VXLAN.Proxy && !t.proxied:
		return s.drops(cause.StepNoProxyEntry, args)
	case len(t.remotes) > 0, t.device.VXLAN.FlowBased:
		return nil
	case asks:
		return s.drops(cause.StepNoTunnelNeighbor, args)
	}
	return s.drops(cause.StepNoFDBEntry, args)
}

// onEntry checks what happens to a frame before its IP header counts.
func (s *scene) onEntry() *overlaydv1.Step {
	if s.stack == nil || s.stack.in == nil || s.bridge != nil {
		return nil
	}
	routable := func(p netip.Prefix) bool { return !p.Addr().IsLinkLocalUnicast() }
	switch in := s.stack.in; {
	case s.seen.addressed || !in.ethernet || !s.fits("OTHERHOST"):
	case !slices.ContainsFunc(in.Addresses, routable) && !s.stack.route.local:
		return s.drops(cause.StepNoBridge, cause.Args{"device": in.Name})
	case s.packet.outer.valid():
	case s.flow.Protocol != protoNeighbor:
		return s.drops(cause.StepWrongMAC, cause.Args{"wrong": s.packet.dstMAC, "device": in.Name, "mac": in.mac})
	case !s.stack.route.local:
		return s.drops(cause.StepNobodyThere, cause.Args{"device": in.Name})
	}
	return nil
}

// rule returns the step for a drop by the firewall. bridge is nil, unless br_netfilter has passed the frame there.
func (s *scene) rule(r firewall.Result, bridge *device) *overlaydv1.Step {
	step, args := verdict.Rule(r, s.what, s.place.command), cause.Args{"bridge": nameOf(bridge)}
	step.Reply = s.role == reply
	if f := s.flow; s.packet.outer.valid() && f.Protocol == header.ProtoUDP && s.place.isHost() {
		allow := fix.Rule{Protocol: "udp", Port: f.Dst.Port(), Dst: fix.Hosts([]netip.Addr{f.Dst.Addr()})}
		if s.stack != nil && s.stack.in != nil {
			allow.Src, allow.Dst, allow.Via = fix.Hosts([]netip.Addr{f.Src.Addr()}), nil, s.stack.in.Name
		}
		args["commands"] = fix.At(r.Rule).Allow(fix.Host(), allow).String()
	}
	return verdict.Amend(step, cause.ID(step.Cause), args)
}

func (s *scene) inFirewall() *overlaydv1.Step {
	k := s.stack
	if k == nil {
		return nil
	}
	if !s.because("NETFILTER_DROP") {
		// The kernel does not blame the firewall, so a rule counts only if the evidence allows it and routing has no fault.
		plausible := s.fits() && (s.drop != nil || !s.traced)
		routed := k.noRoute == nil && (k.in == nil || k.route.local || k.forwards)
		if k.rules.Dropped && plausible && routed {
			return s.rule(k.rules, nil)
		}
		return nil
	}
	byRule := strings.Contains(s.drop.Function, "_do_") // as in nft_do_chain
	switch {
	case k.tableFull && s.drop.Conn == kerneldrops.ConnNone && !byRule:
		return s.drops(cause.StepConntrackFull, nil)
	case k.rules.Dropped || k.rules.Unsure:
		return s.rule(k.rules, nil)
	case s.flow.Protocol == protoNeighbor:
		return s.drops(cause.StepARPRule, nil)
	}
	return s.drops(cause.StepUnknownRule, nil)
}

func (s *scene) inRouting() *overlaydv1.Step {
	k := s.stack
	if k == nil {
		return nil
	}
	src := s.flow.Src.Addr()
	switch {
	case errors.Is(s.failed, unix.EADDRINUSE),
		errors.Is(s.failed, unix.EADDRNOTAVAIL) && s.place.owner(src) != nil,
		errors.Is(s.failed, unix.EAGAIN):
		widen := verdict.Sysctl("net.ipv4.ip_local_port_range", "10240 65535", s.place.command)
		return s.drops(cause.StepNoSourcePort, cause.Args{"widen": widen})
	case k.in != nil && (k.rpFilter && s.fits("IP_RPFILTER") || s.because("IP_RPFILTER")):
		return s.drops(cause.StepRPFilter, verdict.ReversePath(src, k.in.Name, nameOf(k.back), s.place.command))
	case s.flow.Protocol == protoNeighbor:
	case k.in != nil && k.in.Kind != "loopback" && s.place.owner(src) != nil && s.fits("IP_LOCAL_SOURCE"):
		return s.drops(cause.StepOwnSource, cause.Args{"device": s.place.owner(src).Name})
	case k.in != nil && !k.route.local && !k.forwards && s.fits("IP_INADDRERRORS"):
		return s.forwardingOff()
	case k.noRoute != nil && s.fits("IP_INNOROUTES", "IP_OUTNOROUTES", "IP_INADDRERRORS"):
		return s.unrouted()
	case k.ipsec && (s.because("XFRM_POLICY") || errors.Is(s.failed, unix.EPERM) && s.drop == nil):
		return s.drops(cause.StepIPsecBlocks, nil)
	case k.ipsec && s.drop != nil && (strings.Contains(s.drop.Function, "dst_discard") || strings.Contains(s.drop.Function, "xfrm")):
		return s.drops(cause.StepIPsecNoState, nil)
	}
	return nil
}

// forwardingOff returns the step for a packet that is not for this place, which does not forward.
func (s *scene) forwardingOff() *overlaydv1.Step {
	k := s.stack
	key := "net.ipv4.ip_forward"
	switch {
	case k.forwardsGlobally:
		key = "net/ipv4/conf/" + k.in.Name + "/forwarding" // a device's name may have dots
	case k.after.Dst.Addr().Is6():
		key = "net.ipv6.conf.all.forwarding"
	}
	args := cause.Args{"device": k.in.Name, "key": key, "sysctl": verdict.Sysctl(key, 1, s.place.command)}
	if !s.place.isHost() {
		return s.drops(cause.StepNotARouter, args)
	}
	return s.drops(cause.StepForwardingOff, args)
}

// unrouted returns the step for a failed route lookup.
func (s *scene) unrouted() *overlaydv1.Step {
	k, src := s.stack, s.flow.Src.Addr()
	foreignSource := src.IsValid() && !src.IsUnspecified() && s.place.owner(src) == nil
	if k.in == nil && foreignSource && s.packet.outer.valid() {
		return s.drops(cause.StepTunnelSource, tunnelArgs(s.via, cause.Args{}))
	}
	if kind := RouteType(k.noRoute); kind != "" {
		return s.drops(cause.StepRouteRefused, cause.Args{"type": kind})
	}
	if k.noRA != nil {
		return s.drops(cause.StepIgnoresRA, k.noRA)
	}
	var down []string
	for _, d := range s.place.sorted() {
		hadRoutes := d.VXLAN != nil || d.Kind == "veth" || len(d.Addresses) > 0
		if !d.Up && hadRoutes && errors.Is(k.noRoute, unix.ENETUNREACH) {
			down = append(down, "the device "+d.Name+" is down")
		}
	}
	return s.drops(cause.StepNoRoute, cause.Args{"down": strings.Join(down, "; ")})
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
	case s.because("SOCKET_RCVBUFF"):
		return s.drops(cause.StepReceiveBuffer, cause.Args{"port": k.after.Dst.Port()})
	case s.because("PROTO_MEM"):
		return s.drops(cause.StepUDPMemory, nil)
	case s.role == reply, k.listens && !s.because("NO_SOCKET"), !s.fits("NO_SOCKET", "TCP_LISTEN_OVERFLOW"):
		return nil
	case s.flow.Protocol == header.ProtoUDP && s.traced && s.drop == nil: // a connected socket has taken it
		return nil
	}
	p := s.filtered()
	p.In, p.Dst, p.DstPort = k.in.Name, k.after.Dst.Addr(), k.after.Dst.Port()
	receiver := "the container"
	if s.place.isHost() {
		receiver = HostName
	}
	step := verdict.Unheard(receiver, p, k.listeners)
	switch {
	case k.connected:
		return verdict.Amend(step, cause.StepPortConnected, nil)
	case k.otherProtocol && cause.Of(step).ID == cause.StepPortClosed:
		step = verdict.Amend(step, cause.StepOtherProtocol, cause.Args{"udp": p.Protocol == header.ProtoUDP})
	}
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
		all = append(all, fmt.Sprintf("%s has VNI %d on port %d", d.Name, d.VNI, d.Port))
		if d.Port == port && (d.VNI == vni || d.VNI == 0 || d.Own) {
			match = &k.vxlans[i]
		}
	}
	args := cause.Args{"devices": printable.List(all), "port": port, "vni": vni}
	switch {
	case !s.fits("NO_SOCKET", "VXLAN_VNI_NOT_FOUND"):
	case match != nil && !match.Up:
		i := slices.IndexFunc(s.tunnels, func(d *device) bool { return d.Name == match.Name && !d.Up })
		if i >= 0 {
			return s.drops(cause.StepTunnelDown, tunnelArgs(s.tunnels[i], args))
		}
		return s.drops(cause.StepTunnelDown, cause.Args{"device": match.Name, "port": port, "other": true})
	case !k.listens:
		return s.drops(cause.StepVXLANPort, args)
	case match == nil && s.drop != nil,
		match == nil && !s.traced && slices.ContainsFunc(k.vxlans, func(d vxlans.Device) bool { return d.Port == port }):
		return s.drops(cause.StepVNI, args)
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
		ownSubnet := k.way != nil && k.way.Address.IsValid() && k.way.Next != nil
		if k.route.out.Kind == "bridge" && k.route.out.Up && ownSubnet {
			step = verdict.Amend(step, cause.StepEmptyBridge, nil)
		}
		if k.way != nil {
			step.Reason += "; " + k.way.String()
		}
		return step
	}
	if step := s.narrow(k.route.out); step != nil && s.fits("PKT_TOO_BIG") {
		return step
	}
	if s.waits() {
		way := cmp.Or(k.way, &RouteChoice{To: k.after.Dst.Addr(), Device: k.route.out.Name, Gateway: k.route.gateway})
		id, args := way.Unanswered()
		if id == cause.StepDefaultOnLink && !s.place.isHost() { // that fix is for a host
			id = cause.StepHopSilentOnLink
		}
		return s.drops(id, args)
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
	if k == nil || k.route.local || k.route.out == nil {
		return false
	}
	return k.unresolved && s.fits("NEIGH_QUEUEFULL") || s.because("NEIGH_FAILED")
}

// byKernel words a drop that no fault in the scene accounts for.
func (s *scene) byKernel() *overlaydv1.Step {
	d := s.drop
	if d == nil {
		return nil
	}
	args := cause.Args{"meaning": kerneldrops.Explain(d.Reason, d.Function).Text, "device": d.DeviceName}
	switch {
	case d.Reason == "TC_INGRESS", d.Reason == "TC_EGRESS":
		args["hook"] = strings.ToLower(strings.TrimPrefix(d.Reason, "TC_"))
		return s.drops(cause.StepTCFilter, args)
	case kerneldrops.Queue(d.Reason) && bandwidth.LabelOf(d.DeviceName) != "":
		args["label"] = bandwidth.LabelOf(d.DeviceName)
		return s.drops(cause.StepBandwidthExceeded, args)
	case kerneldrops.Queue(d.Reason):
		return s.drops(cause.StepQdisc, args)
	case d.Reason == "NEIGH_CREATEFAIL":
		return s.drops(cause.StepNeighborTable, args)
	case d.Reason == "VXLAN_ENTRY_EXISTS", d.Reason == "LOCAL_MAC":
		args["mac"], args[cmp.Or(s.tunnels...).manager()] = s.packet.srcMAC, true
		return s.drops(cause.StepClonedMAC, args)
	case d.Reason == "UDP_CSUM" && s.packet.outer.valid():
		return s.drops(cause.StepChecksum, args)
	case strings.HasSuffix(d.Reason, "_CSUM"):
		return verdict.As("kernel", s.drops(cause.StepChecksum, args))
	case d.Reason == "VXLAN_INVALID_HDR":
		return s.drops(cause.StepVXLANHeader, args)
	}
	return s.drops(cause.StepKernel, args)
}

// evidence returns what was observed, as clauses to append to a reason.
func (s *scene) evidence() (text string) {
	if d := s.drop; d != nil {
		text = "; the kernel reports " + d.Reason
		if d.Function != "" {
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
