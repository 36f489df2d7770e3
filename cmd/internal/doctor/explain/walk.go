package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep"
)

// walk is the trace of one packet so far.
type walk struct {
	*Explainer
	req      *overlaydv1.ExplainRequest
	from, to *statev1.Endpoint
	addresses
	steps         []*overlaydv1.Step
	unchecked     []string
	silent        bool              // the destination's node does not answer
	foreignBridge bool              // the packet leaves the client by another program's bridge
	gateway       *statev1.Endpoint // the container to which the client routes the packet; may be nil
	egress        *egress           // nil = the packet is not predicted to leave the cluster here
	client        netip.Addr        // the source that the routing mesh keeps; invalid without
	hops          uint32            // the field Hops of the peer's request
}

// here adds steps at a place on this node.
func (w *walk) here(place string, steps ...*overlaydv1.Step) {
	w.steps = append(w.steps, verdict.At(w.self(), place, steps...)...)
}

// towards begins a walk to a name or a service address, for which no endpoint has been chosen.
func (x *Explainer) towards(req *overlaydv1.ExplainRequest, from *statev1.Endpoint, to string) *walk {
	return &walk{Explainer: x, req: req, from: from, to: &statev1.Endpoint{Ips: []string{to}}}
}

// inClient places a step in the client, which may be on another node.
func (w *walk) inClient(s *overlaydv1.Step) []*overlaydv1.Step {
	return verdict.At(w.nodeName(w.from.Node), w.container(w.from), s)
}

// unanswered ends the trace at a node that did not respond.
func (w *walk) unanswered(node string, err error) {
	s := verdict.Unknown(cause.StepNodeSilent, cause.Args{"node": node, "error": err, "there": true})
	w.steps = append(w.steps, verdict.At(node, "overlayd", s)...)
}

func (w *walk) over() bool { return verdict.Ended(w.steps) }

func (w *walk) response() *overlaydv1.ExplainResponse {
	out := &overlaydv1.ExplainResponse{
		Steps:     w.steps,
		Outcome:   api.OutcomePasses,
		From:      w.title(w.from),
		To:        w.title(w.to),
		Unchecked: w.unchecked,
	}
	for _, s := range w.steps {
		if s.Outcome == api.OutcomeDrops || s.Outcome == api.OutcomeUnknown {
			out.Outcome = s.Outcome
		}
	}
	return out
}

func (w *walk) nodeName(id string) string { return cmp.Or(w.Cluster.Tables().Node(id).GetName(), id) }

// self is the name of this node.
func (w *walk) self() string { return w.nodeName(w.selfID()) }

// selfID is the ID of this node, or "" outside of a cluster.
func (x *Explainer) selfID() string {
	id, _ := x.Cluster.Self()
	return id
}

func (x *Explainer) container(e *statev1.Endpoint) string {
	switch {
	case outside(e):
		return "outside"
	case pods.Is(e):
		return cause.PlacePod.Named(e.Name)
	case isHost(e):
		return "this host's port"
	}
	return cause.PlaceContainer.Named(convert.Title(e))
}

// isHost reports whether an endpoint is a host's own interface on a network.
func isHost(e *statev1.Endpoint) bool { return e.Host || len(convert.Blocks(e)) > 0 }

// title formats an endpoint's name, node and address.
func (w *walk) title(e *statev1.Endpoint) string {
	if outside(e) {
		return e.Ips[0]
	}
	name := convert.Title(e)
	if isHost(e) {
		name = "host"
	}
	out := fmt.Sprintf("%s on %s", name, w.nodeName(e.Node))
	want := cmp.Or(w.src, w.dst)
	if e == w.to {
		want = cmp.Or(w.dst, w.src)
	}
	if a := cmp.Or(append(candidates(e.Ips, want), convert.Addrs(e.Ips)...)...); a.IsValid() {
		out = fmt.Sprintf("%s (%v)", out, a)
	}
	return out
}

// follow traces a packet that starts on this host, and sends a real one if requested.
func (x *Explainer) follow(ctx context.Context, ask *peerv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	req := cmp.Or(ask.Request, new(overlaydv1.ExplainRequest))
	from, src := x.referred(req.From)
	to, dst := x.referred(req.To)
	if from == nil {
		return nil, unknownEnd("from", req.From)
	}
	if to == nil {
		return nil, unknownEnd("to", req.To)
	}
	if err := x.maySend(ctx, req, from); err != nil {
		return nil, err
	}
	chosen, err := addresses{src, dst}.among(from.Ips, to.Ips)
	if err != nil {
		return nil, err
	}
	w := &walk{Explainer: x, req: req, from: from, to: to, addresses: chosen, hops: ask.Hops}
	p, host := packetOf(req, addresses{src, chosen.dst}), x.Host()
	if service, err := netip.ParseAddrPort(ask.ServiceAddress); err == nil && host != nil {
		w.proxy(host, service, p)
		if w.over() {
			return w.response(), nil
		}
	}
	if outside(from) && host != nil {
		w.fromOutside(ctx, host, p)
		return w.response(), nil
	}
	return w.fromEndpoint(ctx, host, p, ask.ServiceAddress)
}

// fromOutside traces a packet whose sender is no endpoint, from where it enters this host's IP stack.
func (w *walk) fromOutside(ctx context.Context, host Host, p vtep.Packet) {
	if w.node(p.Src).GetName() != w.self() {
		w.unchecked = append(w.unchecked, fmt.Sprintf("the network between %v and %s, such as a security group", p.Src, w.self()))
	}
	w.pass(ctx, host, "", p)
}

// fromEndpoint traces a packet from a local endpoint, and sends a real one if requested. host may be nil. serviceAddress is the
// address by which the client reaches the server, or "".
func (w *walk) fromEndpoint(ctx context.Context, host Host, p vtep.Packet, serviceAddress string) (*overlaydv1.ExplainResponse, error) {
	network, id, ok := w.Directory.InVTEP(w.from)
	if !ok || host == nil {
		w.here(w.container(w.from), lost(errDetached))
		return w.response(), nil
	}
	if service, err := netip.ParseAddr(serviceAddress); err == nil { // a virtual IP has no port, unlike a ClusterIP
		err := w.balance(host, network, id, service, p)
		if err != nil || w.over() {
			return w.response(), err
		}
	}
	d, err := host.Depart(network, id, p)
	if err != nil {
		return nil, err
	}
	// The container's route may lead to another of its networks. The caller then needs the permission to send on that one too.
	if other := w.attached(d.Sibling); other != nil {
		w.from = other
		network, id, _ = w.Directory.InVTEP(other)
		d, err = host.Depart(network, id, p)
		if err := cmp.Or(err, w.maySend(ctx, w.req, other)); err != nil {
			return nil, err
		}
	}
	w.depart(ctx, host, network, d, p)
	out := w.response()
	if w.req.Send && d.Container.Lost == nil {
		err = w.send(ctx, host, d.Container.NetNS, p, out)
		if serviceAddress != "" {
			out.Unchecked = append(out.Unchecked, "a real packet to the service's address, because this one went directly to the replica")
		}
	}
	doubtAbsence(out, w.self(), func() error { return w.confirm(ctx) })
	return out, err
}

// attached returns the endpoint of this host that has an ID in the VTEP, or nil.
func (x *Explainer) attached(id string) *statev1.Endpoint {
	for _, e := range x.Cluster.Tables().Endpoints("", x.selfID()) {
		if _, its, ok := x.Directory.InVTEP(e); ok && its == id {
			return e
		}
	}
	return nil
}

// depart traces the full path of a packet from a local container.
func (w *walk) depart(ctx context.Context, host Host, network string, d *vtep.Departure, p vtep.Packet) {
	place := w.container(w.from)
	w.here(place, leave(d, p)...)
	if w.over() {
		w.steps[len(w.steps)-1] = nameOverlap(verdict.Last(w.steps), p.Dst)
		return
	}
	p.Src = d.Way.Src
	if d.Way.Here {
		w.keep(host, d, p)
		return
	}
	w.here(place, verdict.Filtered(d.Stack.Handshake, d.Stack.Opaque, d.Container.Command)...)
	if w.over() {
		return
	}
	w.here(place, limited(d.Container.NetNS, d.Way.Device)...)
	switch {
	case len(d.Stack.Request.Targets) > 0:
		w.here(place, translated(d.Stack.Request, d.Stack.DNAT))
	case d.Sibling != "":
		w.here(place, strays(d, p.Dst))
	case d.HostDevice != "":
		w.foreignBridge = !pods.Is(w.from)
		w.pass(ctx, host, d.HostDevice, p)
	default:
		w.carry(ctx, host, network, d)
	}
}

// keep checks a packet for one of the sender's own addresses.
func (w *walk) keep(host Host, d *vtep.Departure, p vtep.Packet) {
	network, id, _ := w.Directory.InVTEP(w.from)
	var a vtep.Arrival
	w.unchecked = append(w.unchecked, "its loopback device")
	if !convert.Overlap(w.to.Ips, w.from.Ips) && w.to.Network == w.from.Network {
		w.here(w.container(w.from), duplicate(d, p.Dst))
	} else if len(d.Stack.Request.Targets) > 0 {
		w.here(w.container(w.from), translated(d.Stack.Request, d.Stack.DNAT))
	} else if host.Deliver(&a, network, id, p.Bytes(0)) == nil && !a.Listens {
		w.here(w.container(w.from), verdict.Unheard("the container", a.Stack.Request.Packet, a.Stack.Listeners))
	}
}

func duplicate(d *vtep.Departure, address netip.Addr) *overlaydv1.Step {
	return verdict.Drops(cause.StepDuplicate, cause.Args{"address": address, "enter": d.Container.Command("")})
}

// carry follows a packet from the sender's port through the overlay.
func (w *walk) carry(ctx context.Context, host Host, network string, d *vtep.Departure) {
	if p, err := vtep.ParsePacket(d.Packet); err == nil && (d.Reason == forward.NotDropped || d.Reason == forward.DestinationLocal) {
		w.here("network "+network, w.containerPolicy(w.from, policy.Egress, p)...)
		if w.over() {
			return
		}
	}
	w.bridged(ctx, host, network, d)
	if !w.over() && len(d.Peers) > 0 {
		w.noteSlowPath(host, network, d)
		w.cross(ctx, host, d)
	}
}

// bridged traces the packet from the container's bridge port to the underlay.
func (w *walk) bridged(ctx context.Context, host Host, network string, d *vtep.Departure) {
	step := func(s *overlaydv1.Step) { w.here("network "+network, s) }
	if d.Reason != forward.NotDropped && d.Reason != forward.DestinationLocal {
		step(dropped(cause.CheckForward, d.Reason))
		return
	}
	nextHop := w.resolveNextHop(d)
	viaContainer := nextHop != nil && !nextHop.Host && nextHop.Id != pods.HostID(w.to)
	if viaContainer { // what a container does as a router cannot be predicted
		w.gateway = nextHop
		step(verdict.Unknown(cause.StepByGateway, cause.Args{"gateway": w.title(nextHop)}))
		return
	}
	if s := w.hairpin(d, nextHop); s != nil {
		step(s)
		return
	}
	if d.Reason == forward.DestinationLocal {
		w.bridgedLocally(ctx, host, network, d, nextHop)
		return
	}
	w.bridgedToPeer(network, d)
}

// resolveNextHop returns the endpoint that has the address of the next hop, or that is allowed to use it. The result may be nil.
// If the destination is such an allowed address, its endpoint becomes w.to.
func (w *walk) resolveNextHop(d *vtep.Departure) *statev1.Endpoint {
	address := d.Way.NextHop
	if e := w.Cluster.Tables().EndpointByIP(w.from.Network, address); e != nil {
		return e
	}
	e := holder(w.allowed(w.from.Network, address), address, d.MAC)
	if e != nil && outside(w.to) && slices.Contains(w.to.Ips, address.String()) {
		w.to = e
	}
	return e
}

// bridgedLocally traces a frame that stays on this host. It goes to the DNS server, to the host as a router, or to the destination.
// nextHop is nil if the next hop is no endpoint.
func (w *walk) bridgedLocally(ctx context.Context, host Host, network string, d *vtep.Departure, nextHop *statev1.Endpoint) {
	step := func(s *overlaydv1.Step) { w.here("network "+network, s) }
	toHost := func(why string) {
		step(verdict.Passes(cause.CheckForward, "the bridge of the network hands it to this host", why))
		if p, err := vtep.ParsePacket(d.Packet); err == nil {
			w.pass(ctx, host, d.HostPort, p)
		}
	}
	isDestination := nextHop != nil && nextHop.Id == w.to.Id
	switch {
	case pods.Is(w.to), isDestination && d.Here != "":
		step(verdict.Passes(cause.CheckForward, "the bridge of the network delivers it on this host",
			fmt.Sprintf("%v is here", d.Way.NextHop)))
		w.hand(host, w.to, d.Packet, false)
	case nextHop == nil && vtep.IsResolver(d.Way.NextHop):
		step(verdict.Passes(cause.CheckForward, "the bridge of the network takes it", "that is the address of overlayd's DNS server"))
		w.unchecked = append(w.unchecked, "whether that server answers; `overlayctl doctor` reports an upstream server that does not")
	case nextHop == nil && d.HostPort != "":
		toHost(fmt.Sprintf("the host routes for the network's gateway %v", d.Way.NextHop))
	case nextHop.GetHost() && !isDestination:
		toHost(fmt.Sprintf("%v is the host's address there", d.Way.NextHop))
	default:
		step(verdict.Drops(cause.StepNoEgress, cause.Args{"gateway": d.Way.NextHop}))
	}
}

// bridgedToPeer traces a frame for another host up to the underlay.
func (w *walk) bridgedToPeer(network string, d *vtep.Departure) {
	step := func(s *overlaydv1.Step) { w.here("network "+network, s) }
	if d.Uplink != "" {
		step(verdict.Drops(cause.StepFaultyTAP, cause.Args{"fault": d.Uplink}))
		return
	}
	if len(d.Peers) != 1 {
		step(verdict.Unknown(cause.StepFlooded, cause.Args{"destination": d.Way.NextHop}))
		return
	}
	peer := w.peerName(d.Peers[0])
	if outside(w.to) {
		step(verdict.Unknown(cause.StepNoOwner, cause.Args{"node": peer, "destination": w.to.Ips[0], "mac": d.MAC}))
		return
	}
	step(verdict.Passes(cause.CheckForward, "overlayd sends it to "+peer, fmt.Sprintf("%v is registered there", d.Way.NextHop)))
	if d.LargeReason != forward.NotDropped {
		step(verdict.Warns(cause.StepLargeUnfit, cause.Args{"size": d.Largest, "peer": peer}))
	}
}

// hairpin returns the step for a packet that is routed through a host to an endpoint of its own network, or nil. The host
// masquerades it, but the source check does not let a gateway interface send the reply with that endpoint's address.
func (w *walk) hairpin(d *vtep.Departure, nextHop *statev1.Endpoint) *overlaydv1.Step {
	p := d.Stack.Request.Packet
	to := w.Cluster.Tables().EndpointByIP(w.from.Network, p.Dst)
	if to == nil || to.Host || !nextHop.GetHost() && d.HostPort == "" {
		return nil
	}
	args := cause.Args{"gateway": d.Way.NextHop, "destination": p.Dst, "enter": d.Container.Command("")}
	return verdict.OfReply(verdict.Drops(cause.StepHostHairpin, args))
}

// peerName returns a VTEP's node name, or else its address.
func (w *walk) peerName(p netip.Addr) string { return cmp.Or(w.node(p).GetName(), p.String()) }

// node finds the node that a VTEP belongs to.
func (x *Explainer) node(p netip.Addr) *statev1.Node {
	for _, n := range x.Cluster.Tables().Nodes() {
		if state.Identity(n) == p || !n.BehindNat && slices.Contains(state.Addresses(n), p) {
			return n
		}
	}
	return nil
}
