package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep"
)

// walk is the way of one packet, as far as it has been followed.
type walk struct {
	*Explainer
	req      *overlaydv1.ExplainRequest
	from, to *statev1.Endpoint
	steps    []*overlaydv1.Step
}

// here adds steps at a place on this node.
func (w *walk) here(place string, steps ...*overlaydv1.Step) {
	w.steps = append(w.steps, at(w.self(), place, steps...)...)
}

// unanswered ends the way at a node that could not be asked.
func (w *walk) unanswered(node string, err error) {
	w.steps = append(w.steps, at(node, "overlayd", unknown("ask", "nobody can say what becomes of it there: "+err.Error(), ""))...)
}

// over reports whether the last step ends the way.
func (w *walk) over() bool {
	return len(w.steps) > 0 && slices.Contains([]string{api.OutcomeDrops, api.OutcomeUnknown}, w.steps[len(w.steps)-1].Outcome)
}

func (w *walk) response() *overlaydv1.ExplainResponse {
	out := &overlaydv1.ExplainResponse{Steps: w.steps, Outcome: api.OutcomePasses, From: w.title(w.from), To: w.title(w.to)}
	if w.over() {
		out.Outcome = w.steps[len(w.steps)-1].Outcome
	}
	return out
}

func (w *walk) nodeName(id string) string { return cmp.Or(w.Cluster.Tables().Node(id).GetName(), id) }

// self is the name of this node.
func (w *walk) self() string {
	id, _ := w.Cluster.Self()
	return w.nodeName(id)
}

func (x *Explainer) container(e *statev1.Endpoint) string {
	switch {
	case outside(e):
		return "outside"
	case e.Host:
		return "this host's port"
	}
	return "container " + convert.Title(e)
}

// title says which endpoint it is, and where.
func (w *walk) title(e *statev1.Endpoint) string {
	if outside(e) {
		return e.Ips[0]
	}
	name := convert.Title(e)
	if e.Host {
		name = "host"
	}
	out := fmt.Sprintf("%s on %s", name, w.nodeName(e.Node))
	if len(e.Ips) > 0 {
		out = fmt.Sprintf("%s (%s)", out, e.Ips[0])
	}
	return out
}

// follow follows a packet that starts here, and sends one if that is asked for.
func (x *Explainer) follow(ctx context.Context, req *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	from, to := x.referred(req.From), x.referred(req.To)
	if from == nil {
		return nil, unknownEnd("from", req.From)
	}
	if to == nil {
		return nil, unknownEnd("to", req.To)
	}
	if err := x.maySend(ctx, req, from); err != nil {
		return nil, err
	}
	w := &walk{Explainer: x, req: req, from: from, to: to}
	p, err := packetOf(req, from, to)
	if err != nil {
		return nil, err
	}
	host := x.Host()
	if outside(from) && host != nil {
		w.pass(ctx, host, "", p)
		return w.response(), nil
	}
	network, id, ok := x.Directory.InVTEP(from)
	if !ok || host == nil {
		w.here(w.container(from), lost(errDetached))
		return w.response(), nil
	}
	d, err := host.Depart(network, id, p)
	if err != nil {
		return nil, err
	}
	w.depart(ctx, host, network, d, p)
	out := w.response()
	if req.Send && d.Container.Lost == nil {
		out.Sightings, err = w.send(ctx, host, p)
	}
	return out, err
}

// depart tells of the whole way of a packet that leaves a container of this host.
func (w *walk) depart(ctx context.Context, host Host, network string, d *vtep.Departure, p vtep.Packet) {
	if w.here(w.container(w.from), leave(d, p)...); w.over() || d.Way.Here {
		return
	}
	if w.bridged(ctx, host, network, d); !w.over() && len(d.Peers) > 0 {
		w.cross(ctx, host, d)
	}
}

// bridged tells what becomes of the packet between the container's port and the wire.
func (w *walk) bridged(ctx context.Context, host Host, network string, d *vtep.Departure) {
	step := func(s *overlaydv1.Step) { w.here("network "+network, s) }
	if d.Reason != forward.NotDropped && d.Reason != forward.DestinationLocal {
		step(dropped("forward", d.Reason))
		return
	}
	if d.Reason == forward.DestinationLocal {
		e := w.Cluster.Tables().EndpointByIP(w.from.Network, d.Way.NextHop)
		switch {
		case e.GetHost() && e.Id != w.to.Id, e == nil && d.HostPort != "":
			why := "%v is the host's address there"
			if e == nil {
				why = "the host routes for the network's gateway %v"
			}
			step(passes("forward", "the bridge of the network hands it to this host", fmt.Sprintf(why, d.Way.NextHop)))
			if p, err := vtep.ParsePacket(d.Packet); err == nil {
				w.pass(ctx, host, d.HostPort, p)
			}
			return
		case e == nil || e.Id != w.to.Id || d.Here == "":
			step(drops("forward", fmt.Sprintf("it goes to the gateway %v, and no further", d.Way.NextHop), "this host has no port on the network, by which containers get out", "see `overlayctl cluster status` on this host, and whether `overlayctl network ls` calls the network internal"))
			return
		}
		step(passes("forward", "the bridge of the network delivers it on this host", fmt.Sprintf("%v is here", d.Way.NextHop)))
		var a vtep.Arrival
		if err := host.Deliver(&a, network, d.Here, d.Packet); err != nil {
			step(unknown("deliver", "nobody can say whether the container takes it: "+err.Error(), ""))
			return
		}
		w.here(w.container(w.to), deliver(&a)...)
		return
	}
	if d.Uplink != "" {
		step(broken("bridge", "it does not get from the bridge of the network to overlayd", d.Uplink))
		return
	}
	if len(d.Peers) > 1 {
		step(unknown("forward", "overlayd sends it to all hosts of the network", fmt.Sprintf("it is not registered who has %v at present", d.Way.NextHop)))
		return
	}
	peer := w.peerName(d.Peers[0])
	step(passes("forward", "overlayd sends it to "+peer, fmt.Sprintf("%v is registered there", d.Way.NextHop)))
	if d.LargeReason != forward.NotDropped {
		step(&overlaydv1.Step{
			Check: "size", Outcome: api.OutcomeWarns, Decision: fmt.Sprintf("packets of %d bytes, which the container may send, do not fit the path to %s", d.Largest, peer),
			Reason: "small packets pass, and large transfers may hang", Remedy: "see `overlayctl mtu`; overlayd lowers the MTU of the container within seconds, unless the network has a fixed one",
		})
	}
}

// peerName is what people call a VTEP.
func (w *walk) peerName(p netip.Addr) string { return cmp.Or(w.node(p).GetName(), p.String()) }

// node finds the node that a VTEP belongs to.
func (x *Explainer) node(p netip.Addr) *statev1.Node {
	for _, n := range x.Cluster.Tables().Nodes() {
		if slices.Contains(state.Addresses(n), p) {
			return n
		}
	}
	return nil
}

// cross tells what becomes of the packet on the wire and on the other host.
func (w *walk) cross(ctx context.Context, host Host, d *vtep.Departure) {
	peer := d.Peers[0]
	n := w.node(peer)
	begin := time.Now()
	host.TestPaths(ctx)
	var path vtep.PathStatus
	for _, p := range host.Paths() {
		if p.Peer == peer {
			path = p
		}
	}
	var res *peerv1.ArriveResponse
	err := fmt.Errorf("%v is no node of the cluster any more", peer)
	if n != nil {
		err = w.Cluster.AskExplainer(ctx, n.Id, func(ctx context.Context, c peerv1connect.ExplainServiceClient) (err error) {
			res, err = c.Arrive(ctx, &peerv1.ArriveRequest{Endpoint: w.to.Id, Source: d.Source.String(), Datagram: d.Outgoing, Sealed: d.Sealed})
			return err
		})
	}
	heard := err == nil && res.HeardAgo >= 0 && time.Duration(res.HeardAgo)*time.Millisecond <= time.Since(begin)
	if w.here("path to "+w.peerName(peer), underlay(&path, heard, err == nil, d.Sealed)); w.over() {
		return
	}
	if err != nil {
		w.unanswered(w.peerName(peer), err)
		return
	}
	for _, s := range res.Steps {
		s.Node = w.peerName(peer) // whatever it says
	}
	w.steps = append(w.steps, res.Steps...)
}

// Arrives implements controlplane.Explainer.
func (x *Explainer) Arrives(_ context.Context, req *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error) {
	source, err := netip.ParseAddr(req.Source)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "source", "%q is no IP address", req.Source)
	}
	host := x.Host()
	if host == nil {
		return nil, api.Errorf(api.Refused, "", "overlayd does not forward there: see `overlayctl cluster status` on that host")
	}
	res := &peerv1.ArriveResponse{HeardAgo: heardAgo(host, source)}
	to := x.Cluster.Tables().Endpoint(req.Endpoint)
	if to == nil {
		return nil, unknownEnd("endpoint", req.Endpoint)
	}
	network, id, ok := x.Directory.InVTEP(to)
	if !ok {
		res.Steps = at("", x.container(to), lost(errDetached))
		return res, nil
	}
	a, err := host.Arrive(network, id, source, req.Datagram, req.Sealed)
	if err != nil {
		return nil, err
	}
	switch {
	case a.Reason != forward.NotDropped:
		res.Steps = at("", x.place(to), dropped("arrive", a.Reason))
	case a.Uplink != "":
		res.Steps = at("", x.place(to), broken("bridge", "it does not get from overlayd to the bridge of the network", a.Uplink))
	default:
		res.Steps = at("", x.place(to), passes("arrive", "overlayd takes it, and the bridge of the network delivers it", ""))
		res.Steps = append(res.Steps, at("", x.container(to), deliver(a)...)...)
	}
	return res, nil
}

// heardAgo returns how many milliseconds ago the last datagram came from a VTEP, or -1.
func heardAgo(host Host, source netip.Addr) int64 {
	for _, p := range host.Peers() {
		if (p.Address == source || p.Remote == source) && !p.Heard.IsZero() {
			return time.Since(p.Heard).Milliseconds()
		}
	}
	return -1
}
