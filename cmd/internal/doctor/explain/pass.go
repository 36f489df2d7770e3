package explain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// pass traces a packet through the host's IP stack, to be routed or delivered locally. It arrives on device, or from
// outside if device is "".
func (w *walk) pass(ctx context.Context, host Host, device string, p vtep.Packet) {
	r, err := host.Pass(device, p)
	if err != nil {
		w.inRoutes(unchecked(cause.CheckPass, "the way through this host", err))
		return
	}
	continues := w.checkPassage(device, p, r)
	if !continues {
		return
	}
	if r.Way.Here {
		w.inRoutes(taken(r, netip.AddrPortFrom(p.Dst, p.DstPort)))
		return
	}
	if r.Led.IsValid() {
		p = w.applyDNAT(p, r)
	}
	w.passOn(ctx, host, device, p, r)
}

// inRoutes adds steps at the routes of this host.
func (w *walk) inRoutes(steps ...*overlaydv1.Step) { w.here("routes of this host", steps...) }

// checkPassage adds the steps for all that can stop a packet on this host: network policy, routes, the firewall and routing rules.
// It reports whether the packet gets through.
func (w *walk) checkPassage(device string, p vtep.Packet, r *vtep.Passage) bool {
	if r.Stack.Request.Diverted != nil { // the other checks need the destination
		w.here("this host", verdict.Filtered(r.Stack.Handshake, nil, verdict.OnHost)...)
		return false
	}
	toGatewayInterface := strings.HasPrefix(r.Way.Device, ruleset.DevicePrefix)
	if toGatewayInterface && !r.Led.IsValid() && outside(w.to) {
		w.inRoutes(w.intoNetwork(p, r.Way.Device)...)
		if w.over() {
			return false
		}
	}
	w.here("this host", slices.Concat(w.podPolicy(r, p), w.gatewayPolicy(r, p))...)
	if w.over() {
		return false
	}
	if s := w.droppedOrUnrouted(p, r); s != nil {
		w.inRoutes(s)
		return false
	}
	w.here("this host", verdict.Filtered(r.Stack.Handshake, nil, verdict.OnHost)...)
	if w.over() {
		if len(r.Obstacles) > 0 {
			w.steps[len(w.steps)-1] = verdict.Amend(verdict.Last(w.steps), cause.StepForwardRule, cause.Args{"obstacle": r.Obstacles[0]})
		}
		return false
	}
	w.here("this host", w.diverted(device, p, r)...)
	rules, _ := nldump.Rules(nl.GetIPFamily(p.Dst.AsSlice())) // a kernel may lack them
	if i := slices.IndexFunc(rules, unmodelled); i >= 0 {
		w.unchecked = append(w.unchecked,
			fmt.Sprintf("routing by firewall marks or ports on %s, as in its rule %d", w.self(), rules[i].Priority))
	}
	return !w.over()
}

// unmodelled reports whether another program's routing rule selects by what the lookups of a prediction leave out. overlayd's own rules
// have a protocol number, or the mark of the direct routes.
func unmodelled(r netlink.Rule) bool {
	foreign := r.Protocol <= unix.RTPROT_STATIC && r.Mark != ruleset.DirectMark
	byMarkOrTransport := r.Mark != 0 || r.IPProto != 0 || r.Sport != nil || r.Dport != nil
	return foreign && byMarkOrTransport
}

// droppedOrUnrouted returns the step for a packet that overlayd's rules drop or that has no route. It returns nil for any other.
func (w *walk) droppedOrUnrouted(p vtep.Packet, r *vtep.Passage) *overlaydv1.Step {
	switch {
	case r.Dropped && r.Reason != forward.NotDropped:
		return droppedOnHost(r.Reason, r.Stack.Request.NoTrack)
	case r.Dropped:
		return verdict.As(cause.CheckPass, verdict.Drops(cause.StepDropped, cause.Args{"what": "it", "meaning": r.Rule}))
	case errors.Is(r.NoWay, unix.EHOSTUNREACH) && w.routedTo(p, "") != nil:
		return lost(&vtep.NoPodError{Address: p.Dst})
	case r.NoWay != nil:
		return notRouted(r.NoWay, p.Dst)
	}
	return nil
}

// applyDNAT adds the steps for a published port. It returns the packet with its new destination, r.Led.
func (w *walk) applyDNAT(p vtep.Packet, r *vtep.Passage) vtep.Packet {
	why := fmt.Sprintf("port %d is published", p.DstPort)
	if rule := r.Stack.DNAT; rule != nil && !strings.HasPrefix(rule.Base.Table.Name, "overlayd-") {
		why += " by " + rule.String()
	}
	w.inRoutes(verdict.Passes("publish", fmt.Sprintf("this host forwards it (DNAT) to %v", r.Led), why))
	p.Dst, p.DstPort = r.Led.Addr(), r.Led.Port()
	if others := len(r.Stack.Request.Targets) - 1; others > 0 {
		w.unchecked = append(w.unchecked, fmt.Sprintf("%d more replicas behind that port", others))
	}
	byRoutingMesh := r.Own && w.Cluster.Tables().Network(w.inside(p.Dst).GetNetwork()).GetIngress()
	if byRoutingMesh {
		w.noteMeshSource(p.Src, r)
	}
	return p
}

// noteMeshSource adds the step that says which source address a task behind the routing mesh sees.
func (w *walk) noteMeshSource(client netip.Addr, r *vtep.Passage) {
	if r.Stack.Request.SNAT.Comment != balance.KeepsSource {
		decision := fmt.Sprintf("the task sees the address %v in place of the client's", r.Way.Src)
		w.inRoutes(verdict.Passes("publish", decision, "the routing mesh masquerades it"))
		return
	}
	w.client = client
	decision := fmt.Sprintf("the task sees the client's address %v", client)
	w.inRoutes(verdict.Passes("publish", decision, "its service has the label overlayd.mesh.client-address"))
	w.unchecked = append(w.unchecked,
		fmt.Sprintf("the task's rules and routes for that address, because the trace goes on from %v", r.Way.Src))
}

// passOn follows a packet that this host forwards: to a pod, into a network, to a local container, to a node, or out of the cluster.
func (w *walk) passOn(ctx context.Context, host Host, device string, p vtep.Packet, r *vtep.Passage) {
	source := natSource(r)
	if r.Own {
		p.Src = cmp.Or(source, r.Way.Src)
	}
	if to := w.routedTo(p, r.Way.Device); to != nil {
		w.forward(ctx, host, to, p, r)
		return
	}
	if strings.HasPrefix(r.Way.Device, convert.RoutedDevice) {
		w.inRoutes(verdict.Unknown(cause.StepNoBlock, cause.Args{"destination": p.Dst}))
		return
	}
	entersNetwork := r.Led.IsValid() || strings.HasPrefix(r.Way.Device, ruleset.DevicePrefix)
	if to := w.inside(p.Dst); to != nil && entersNetwork {
		w.route(ctx, host, to, p)
		return
	}
	forwards := "this host forwards it via " + r.Way.Device
	if to := w.attached(r.Endpoint); to != nil {
		w.inRoutes(verdict.Passes(cause.CheckPass, forwards, fmt.Sprintf("%s has the address %v there", w.container(to), p.Dst)))
		w.hand(host, to, p.Bytes(0), true)
		return
	}
	if !outside(w.to) {
		w.inRoutes(verdict.Drops(cause.StepOtherNetwork, cause.Args{"device": r.Way.Device, "network": w.place(w.to)}))
		return
	}
	// Only the host where a packet starts asks the next one, so that no loop can form.
	startsHere := device != "" || r.Stack.Request.Packet.FromLocal
	if n := w.node(p.Dst); n != nil && n.Name != w.self() && startsHere {
		w.inRoutes(verdict.Passes(cause.CheckPass, forwards, fmt.Sprintf("%v is an address of %s", p.Dst, n.Name)))
		w.enter(ctx, n, p)
		return
	}
	w.leaveCluster(p, r, source)
}

// leaveCluster ends the trace of a packet whose destination is outside of the cluster. source is its address after SNAT, if known.
func (w *walk) leaveCluster(p vtep.Packet, r *vtep.Passage, source netip.Addr) {
	out := verdict.Passes(cause.CheckPass, "", "the destination is outside of the cluster, so the trace ends here")
	w.egress = &egress{step: out, device: r.Way.Device}
	w.egress.from(source)
	way, err := trace.RouteOf(netip.Addr{}, p.Dst, "")
	if err == nil && way.Device == r.Way.Device {
		out.Reason = way.String() + "; " + out.Reason
	}
	w.inRoutes(out)
	if w.foreignBridge && !r.Own {
		w.inRoutes(verdict.Unknown(cause.StepNotMasqueraded, cause.Args{"source": p.Src}))
	}
	w.unchecked = append(w.unchecked, fmt.Sprintf("the way from %s to %v, and the server there", w.self(), p.Dst))
}

// intoNetwork checks a packet for a bare address that this host routes to a gateway interface.
func (w *walk) intoNetwork(p vtep.Packet, device string) []*overlaydv1.Step {
	if w.inside(p.Dst) != nil {
		return nil
	}
	for _, n := range w.Cluster.Tables().Networks() {
		if slices.Contains(n.Gateways, p.Dst.String()) || len(w.allowed(n.Id, p.Dst)) > 0 {
			return nil
		}
		for _, subnet := range convert.Prefixes(n.Subnets) {
			if subnet.Contains(p.Dst) {
				args := cause.Args{"destination": p.Dst, "subnet": subnet, "network": "network " + n.Name}
				return []*overlaydv1.Step{nameOverlap(verdict.Warns(cause.StepHiddenOnHost, args), p.Dst)}
			}
		}
	}
	way, err := trace.RouteOf(netip.Addr{}, p.Dst, "")
	if err != nil || way.Device != device || way.Gateway.IsValid() {
		return nil
	}
	id, args := way.Unanswered() // overlayd answers only for the addresses of the network
	args["enter"] = ""
	return []*overlaydv1.Step{verdict.Drops(id, args)}
}

// forwardingOff is the error of a host that does not route from a device.
type forwardingOff interface {
	error
	Forwarding() (device, key string)
}

// notRouted returns the step for Passage.NoWay.
func notRouted(err error, to netip.Addr) *overlaydv1.Step {
	id, args := cause.StepLookupFails, cause.Args{"what": "it", "host": true, "destination": to, "error": err, "enter": ""}
	off, isOff := errors.AsType[forwardingOff](err)
	switch {
	case isOff:
		device, key := off.Forwarding()
		id, args["device"], args["key"], args["sysctl"] = cause.StepForwardingOff, device, key, verdict.Sysctl(key, 1, verdict.OnHost)
	case trace.RouteType(err) != "":
		id, args["type"] = cause.StepRouteRefused, trace.RouteType(err)
	case errors.Is(err, unix.ENETUNREACH):
		id = cause.StepNoRoute
		if more := trace.IgnoresRA(to); more != nil {
			id = cause.StepIgnoresRA
			maps.Copy(args, more)
		}
	}
	return verdict.As(cause.CheckPass, verdict.Drops(id, args))
}

// diverted returns the step at which a routing rule, such as a VPN's, takes a packet for a container away from it. That is the reply
// if the request came in on a device, and otherwise the request to a published port.
func (w *walk) diverted(device string, p vtep.Packet, r *vtep.Passage) []*overlaydv1.Step {
	astray := func(way *trace.RouteChoice, err error) bool {
		if err != nil || !way.ByRule() {
			return false
		}
		return !strings.HasPrefix(way.Device, ruleset.DevicePrefix) && !strings.HasPrefix(way.Device, convert.RoutedDevice)
	}
	in, server := r.Way.Device, cmp.Or(r.Led.Addr(), p.Dst)
	if r.Way.Here {
		in = ""
	}
	if device != "" {
		back, err := trace.RouteOf(server, p.Src, in)
		if astray(back, err) && back.Device != device && back.Device != link.BridgeOf(device) {
			return []*overlaydv1.Step{verdict.OfReply(back.Diverts("", verdict.OnHost))}
		}
	}
	if to := w.inside(server); to != nil && r.Led.IsValid() && !w.Cluster.Tables().Network(to.Network).GetIngress() {
		if there, err := trace.RouteOf(p.Src, server, r.Stack.Request.Packet.In); astray(there, err) {
			return []*overlaydv1.Step{there.Diverts(w.container(to), verdict.OnHost)}
		}
	}
	if device == "" && !r.Stack.Request.Packet.FromLocal {
		return replyToOutside(server, in, p)
	}
	return nil
}

// replyToOutside checks this host's route for the reply to an outside client. That comes from server, by the device in or from the
// host itself.
func replyToOutside(server netip.Addr, in string, request vtep.Packet) []*overlaydv1.Step {
	back, err := trace.RouteOf(server, request.Src, in)
	if err != nil { // with a device, the kernel checks the source too
		back, err = trace.RouteOf(netip.Addr{}, request.Src, "")
	}
	if err != nil {
		return []*overlaydv1.Step{verdict.OfReply(verdict.Drops(cause.StepNoRouteBack, cause.Args{"error": err, "enter": ""}))}
	}
	asked, _ := link.HasAddress(request.Dst)
	if !capturesReply(back, asked) {
		return nil
	}
	// The client may be behind that device, or a firewall mark may choose another route. Only its packet can tell.
	args := cause.Args{"device": back.Device, "owner": asked, "destination": request.Src, "route": back}
	return []*overlaydv1.Step{verdict.OfReply(verdict.Unknown(cause.StepReplyCaptured, args))}
}

// capturesReply reports whether a route overrides the default route, as a VPN's does, and avoids the device whose address a client asked.
func capturesReply(back *trace.RouteChoice, asked string) bool {
	overridesDefault := back.Route.Bits() == 1 || back.Route.Bits() == 0 && back.ByRule()
	return overridesDefault && asked != "" && back.Device != asked
}

// taken checks the local delivery of a packet addressed to this host. to is its destination before NAT.
func taken(r *vtep.Passage, to netip.AddrPort) *overlaydv1.Step {
	p := r.Stack.Request.Packet
	if !r.Listens {
		s := verdict.Unheard("this host", p, r.Stack.Listeners)
		if p.DstPort != 0 && !slices.ContainsFunc(r.Stack.Listeners, func(l holders.Listener) bool { return l.At.Port() == p.DstPort }) {
			s = verdict.Amend(s, cause.StepNotPublished, nil)
		}
		return verdict.Redirected(s, to, netip.AddrPortFrom(p.Dst, p.DstPort), r.Stack.DNAT, verdict.OnHost)
	}
	names, _ := holders.Port(convert.ProtocolName(uint32(p.Protocol)), netip.AddrPortFrom(p.Dst, p.DstPort))
	if len(names) > 0 && strings.HasPrefix(names[0], "docker") {
		target := to.String()
		if p.Protocol == header.ProtoUDP {
			target += "/udp"
		}
		return verdict.Unknown(cause.StepDockerProxy, cause.Args{"process": names[0], "destination": target})
	}
	return verdict.Passes(cause.CheckPass, "this host takes it", fmt.Sprintf("%v is its own address", p.Dst))
}

// enter continues the trace on node n, where the packet arrives from outside the overlay.
func (w *walk) enter(ctx context.Context, n *statev1.Node, p vtep.Packet) {
	res, err := w.ask(ctx, n.Id, &peerv1.ExplainRequest{
		Request: &overlaydv1.ExplainRequest{From: p.Src.String(), To: p.Dst.String(), Protocol: w.req.Protocol, Port: uint32(p.DstPort)},
	})
	if err != nil {
		w.unanswered(n.Name, err)
		return
	}
	w.steps, w.unchecked = append(w.steps, res.GetSteps()...), append(w.unchecked, res.GetUnchecked()...)
}

// inside returns the endpoint that has an address, or nil. A Swarm's subnet may overlap the one that the host routes to.
func (w *walk) inside(a netip.Addr) (found *statev1.Endpoint) {
	for _, n := range w.Cluster.Tables().Networks() {
		e := w.Cluster.Tables().EndpointByIP(n.Id, convert.MeshAddress4(n, a))
		if e != nil && (found == nil || n.Docker.GetSwarm() == "") {
			found = e
		}
	}
	return found
}

// route follows a packet that this host routes into a network. It reaches other hosts from the gateway interface.
func (w *walk) route(ctx context.Context, host Host, to *statev1.Endpoint, p vtep.Packet) {
	self := w.selfID()
	gateway := w.gatewayOf(&statev1.Endpoint{Node: self}, to)
	if _, _, ok := w.Directory.InVTEP(gateway); to.Node == self || !ok || w.from.Host {
		w.hand(host, to, p.Bytes(0), true)
		return
	}
	w.onward(ctx, host, gateway, to, p)
}

// onward follows a packet from this host's own interface on a network to another host.
func (w *walk) onward(ctx context.Context, host Host, gateway, to *statev1.Endpoint, p vtep.Packet) {
	network, id, _ := w.Directory.InVTEP(gateway)
	leg := &walk{Explainer: w.Explainer, req: w.req, from: gateway, to: to, steps: w.steps, unchecked: w.unchecked, client: w.client}
	if d, err := host.Depart(network, id, p); err != nil {
		leg.here(w.place(to), unchecked(cause.CheckForward, "the way into the network", err))
	} else {
		leg.here(w.container(gateway), leave(d, p)...)
		if !leg.over() {
			leg.carry(ctx, host, network, d)
		}
	}
	w.steps, w.unchecked, w.silent = leg.steps, leg.unchecked, leg.silent
}

// hand traces the delivery of a packet to a local container.
func (w *walk) hand(host Host, to *statev1.Endpoint, packet []byte, routed bool) {
	place := w.container(to)
	network, id, ok := w.Directory.InVTEP(to)
	if !ok {
		w.here(place, verdict.Unknown(cause.StepElsewhere, cause.Args{"container": place, "node": w.nodeName(to.Node)}))
		return
	}
	if p, err := vtep.ParsePacket(packet); err == nil {
		w.here(w.place(to), w.containerPolicy(to, policy.Ingress, fromClient(p, w.client))...)
		if w.over() {
			return
		}
	}
	var a vtep.Arrival
	if err := host.Deliver(&a, network, id, packet); err != nil {
		w.here(place, unchecked(cause.CheckDeliver, "delivery to the container", err))
		return
	}
	steps, reply := receive(host, network, id, &a, routed)
	w.here(place, steps...)
	if reply != nil {
		decision := "the reply comes back"
		if routed { // the steps of the host cover its further way
			decision = "sends the reply back to this host"
		}
		w.here(place, verdict.Passes(cause.CheckAnswer, decision, ""))
	}
}
