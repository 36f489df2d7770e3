package explain

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep"
)

// watchTime is how long to watch for a test packet.
const watchTime = 2 * time.Second

// send sends a real packet from the container, whose namespace is at netns, and lets what happens overrule the prediction in out.
func (w *walk) send(ctx context.Context, host Host, netns string, p vtep.Packet, out *overlaydv1.ExplainResponse) error {
	client := trace.Place{Name: w.container(w.from), Path: netns}
	o, err := trace.Observe(w.self(), append([]trace.Place{client}, w.containers(host, w.watched(), netip.Addr{})...)...)
	if err != nil {
		return err
	}
	defer o.Close()
	probe, err := o.Aim(netns, p.Protocol, p.Src, netip.AddrPortFrom(p.Dst, p.DstPort))
	if err != nil {
		return err
	}
	defer probe.Close()
	p.Src, p.SrcPort = probe.Flow().Src.Addr(), probe.Flow().Src.Port()
	network, id, _ := w.Directory.InVTEP(w.from)
	port, err := host.Spot(network, id, p)
	if err != nil {
		return err
	}
	defer port.Close()

	e := w.fire(ctx, probe)
	e.blind = o.Blind()
	if w.egress != nil {
		w.egress.observe(probe.Flow(), e.near.Request)
	}
	w.addSightings(ctx, e, port, out)
	e.conclude(out)
	if verdict.Is(verdict.Last(out.Steps), cause.StepForwarded) {
		w.beyond(ctx, e, out)
	}
	if !out.Arrived || out.Outcome != api.OutcomePasses {
		return nil
	}
	if e.outside && w.egress == nil { // a ping would end at the host, and miss a container behind its port
		out.Unchecked = append(out.Unchecked, "full-size packets")
		return nil
	}
	again := func() *evidence {
		next, err := o.Aim(netns, p.Protocol, p.Src, probe.Flow().Dst)
		if err != nil {
			return new(evidence)
		}
		defer next.Close()
		return w.fire(ctx, next)
	}
	if !e.outside && w.behindProxy(ctx, e, again, out) {
		return nil
	}
	to := p.Dst
	if e.outside {
		to = e.near.Request.Dst.Addr() // after any DNAT
	}
	size, err := probe.TryFullSize(ctx, to)
	if err != nil {
		return err
	}
	e.concludeSize(out, size, w.place(w.from))
	return nil
}

// addSightings lists where a real packet was seen, on this node and on the destination's. port has watched the client's bridge port.
func (w *walk) addSightings(ctx context.Context, e *evidence, port *vtep.Spotter, out *overlaydv1.ExplainResponse) {
	if !w.foreignBridge {
		onBridge, inside := spotted(ctx, port, e.near.Answered || e.far.GetArrived())
		out.Sightings = []*overlaydv1.Sighting{
			{Node: w.self(), Place: w.container(w.from), Seen: inside},
			{Node: w.self(), Place: w.place(w.from), Seen: onBridge, Drop: reasonText(port.Dropped())},
		}
		if e.failed != nil && !inside {
			out.Sightings[0].Drop = "its kernel: " + e.failed.Error()
		}
	}
	out.Sightings = append(out.Sightings, e.far.GetSightings()...)
	if e.unwatched != nil {
		out.Sightings = append(out.Sightings, &overlaydv1.Sighting{
			Node: w.nodeName(w.watched().Node), Place: w.container(w.watched()), Drop: "could not watch for it: " + e.unwatched.Error(),
		})
	}
}

// watched returns the endpoint that should get the packet first.
func (w *walk) watched() *statev1.Endpoint { return cmp.Or(w.gateway, w.to) }

// fire sends a test packet while the node of the watched endpoint looks for it.
func (w *walk) fire(ctx context.Context, probe *trace.Probe) *evidence {
	p := *probe.Flow().Packet()
	e := &evidence{udp: p.Protocol == header.ProtoUDP, outside: outside(w.to), node: w.self(), client: w.container(w.from), source: p.Src}
	var watching sync.WaitGroup
	if !outside(w.watched()) && !w.silent && probe.Failed() == nil {
		ready := make(chan struct{})
		watching.Go(func() { e.far, e.unwatched = w.watch(ctx, p, sync.OnceFunc(func() { close(ready) })) })
		<-ready
	}
	probe.Fire()
	e.near, e.failed = probe.Await(ctx), probe.Failed()
	watching.Wait()
	if e.udp && e.far.GetReplied() && !e.near.Answered && !e.near.Replied { // the reply may still be on its way
		e.near = probe.Await(ctx)
	}
	return e
}

// attacher is a Host that lists its containers.
type attacher interface {
	Attachments(network string) []vtep.Attached
}

// maxWatched limits the namespaces of one observation, of which the daemon may have many at once.
const maxWatched = 64

// containers returns the namespaces of this host to watch, without the one that has an address. near and its network come first.
func (x *Explainer) containers(host Host, near *statev1.Endpoint, except netip.Addr) (all []trace.Place) {
	lister, ok := host.(attacher)
	if !ok {
		return nil
	}
	t := x.Cluster.Tables()
	self := x.selfID()
	attached := map[string][]vtep.Attached{}
	var excepted string
	for _, e := range slices.Concat([]*statev1.Endpoint{near}, t.Endpoints(near.Network, self), t.Endpoints("", self)) {
		if e.Node != self || outside(e) || isHost(e) {
			continue
		}
		network, id, _ := x.Directory.InVTEP(e) // no attachment matches otherwise
		if attached[network] == nil {
			attached[network] = lister.Attachments(network)
		}
		i := slices.IndexFunc(attached[network], func(a vtep.Attached) bool { return a.ID == id && !a.Gone })
		if i < 0 {
			continue
		}
		a := &attached[network][i]
		if registered(a, except) {
			excepted = cmp.Or(excepted, a.NetNS)
		}
		if len(all) < maxWatched && !slices.ContainsFunc(all, func(p trace.Place) bool { return p.Path == a.NetNS }) {
			all = append(all, trace.Place{Name: x.container(e), Path: a.NetNS})
		}
	}
	return slices.DeleteFunc(all, func(p trace.Place) bool { return p.Path == excepted })
}

// spotted reports whether a packet was seen at a bridge port and in its container. If it has arrived, the readers get time to notice.
func spotted(ctx context.Context, s *vtep.Spotter, arrived bool) (port, container bool) {
	if arrived {
		ctx, cancel := context.WithTimeout(ctx, watchTime/2)
		defer cancel()
		s.Await(ctx)
	}
	return s.Seen()
}

// watch makes the destination's node watch for a packet. It calls ready when the packet may be sent, and at its end.
func (w *walk) watch(ctx context.Context, p vtep.Packet, ready func()) (last *peerv1.WatchResponse, err error) {
	defer ready()
	to := w.watched()
	req := &peerv1.WatchRequest{Endpoint: to.Id, Packet: p.Bytes(0)}
	take := func(res *peerv1.WatchResponse) error {
		last = res
		ready()
		return nil
	}
	if to.Node == w.selfID() {
		err = w.Watches(ctx, req, take)
	} else {
		err = w.Cluster.AskExplainer(ctx, to.Node, func(ctx context.Context, c peerv1connect.ExplainServiceClient) error {
			stream, err := c.Watch(ctx, req)
			if err != nil {
				return err
			}
			defer stream.Close()
			for stream.Receive() {
				_ = take(stream.Msg()) // never fails
			}
			return stream.Err()
		})
	}
	if err != nil {
		return nil, err
	}
	name := w.nodeName(to.Node) // do not trust the name that the peer reports
	for _, s := range last.GetSightings() {
		s.Node = name
	}
	for _, s := range last.GetPath() {
		s.Node = name
	}
	if last.GetFate() != nil {
		last.Fate.Node = name
	}
	return last, nil
}

// Watches implements controlplane.Explainer.
func (x *Explainer) Watches(ctx context.Context, req *peerv1.WatchRequest, seen func(*peerv1.WatchResponse) error) error {
	p, err := vtep.ParsePacket(req.Packet)
	if err != nil {
		return api.Errorf(api.Invalid, "packet", "%w", err)
	}
	host, to := x.Host(), pods.Endpoint(x.Cluster.Tables(), req.Endpoint)
	if to == nil {
		return unknownEnd("endpoint", req.Endpoint)
	}
	if err := x.mayWatch(ctx, to, p); err != nil {
		return err
	}
	network, id, ok := x.Directory.InVTEP(to)
	if !ok || host == nil {
		return api.Errorf(api.Refused, "", "%w", errDetached)
	}
	s, err := host.Spot(network, id, p)
	if err != nil {
		return api.Errorf(api.Refused, "", "%w", err)
	}
	defer s.Close()
	var a vtep.Arrival
	if err := host.Deliver(&a, network, id, req.Packet); err != nil {
		return api.Errorf(api.Refused, "", "%w", err)
	}
	places, trusted := []trace.Place{{Name: x.container(to), Path: a.Container.NetNS}}, x.maySeeOthers(ctx)
	if trusted {
		places = append(places, x.containers(host, to, p.Src)...)
	}
	o, err := trace.Observe("", places...)
	if err != nil {
		return api.Errorf(api.Refused, "", "%w", err)
	}
	defer o.Close()
	track, err := o.Expect(flowOf(p))
	if err != nil {
		return err
	}
	if err := seen(&peerv1.WatchResponse{}); err != nil {
		return err
	}
	fate := track.Follow(ctx, watchTime)
	port, inside := spotted(ctx, s, fate.Arrived)
	res := &peerv1.WatchResponse{Arrived: fate.Arrived, Replied: fate.Replied, Sightings: []*overlaydv1.Sighting{
		{Place: x.place(to), Seen: port, Drop: reasonText(s.Dropped())}, {Place: x.container(to), Seen: inside},
	}}
	if located(&fate) || verdict.Is(fate.End, cause.StepServerSilent) {
		res.Fate = fate.End
	} else if fate.Arrived && !o.Blind() {
		res.Fate = verdict.Passes(cause.CheckDeliver, "takes a real one", "")
		res.Fate.Place, res.Fate.Observed = x.container(to), true
	}
	switch {
	case !trusted:
	case fate.Handover != nil && fate.Handover.Place == x.container(to):
		reportHandover(res, &fate, &a.Container, p.Dst)
	case fate.Answered:
		_, failing := track.Upstreams(ctx)
		for _, f := range failing {
			res.Upstreams = append(res.Upstreams, f.Packet().Bytes(0))
		}
	}
	return seen(res)
}

// place returns the label for an endpoint's network.
func (x *Explainer) place(e *statev1.Endpoint) string {
	return "network " + x.Cluster.Tables().Network(e.Network).GetName()
}

func reasonText(r forward.DropReason) string {
	if r == forward.NotDropped {
		return ""
	}
	return r.String()
}
