package explain

import (
	"context"
	"fmt"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/nat"
)

// pass tells what this host does with a packet that comes in by a device, or from outside, to be routed or for the host itself.
func (w *walk) pass(ctx context.Context, host Host, device string, p vtep.Packet) {
	step := func(s *overlaydv1.Step) { w.here("routes of this host", s) }
	r, err := host.Pass(device, p)
	if err != nil {
		step(unknown("pass", "nobody can say what this host does with it: "+err.Error(), ""))
		return
	}
	switch {
	case r.Dropped && r.Reason != forward.NotDropped:
		step(dropped("pass", r.Reason))
		return
	case r.Dropped:
		step(drops("pass", "overlayd drops it", r.Rule, ""))
		return
	case r.NoWay != nil:
		step(drops("pass", fmt.Sprintf("this host does not send it to %v", p.Dst), r.NoWay.Error(), fmt.Sprintf("see `ip route get %v` there", p.Dst)))
		return
	case r.Way.Here && !r.Listens:
		step(drops("listen", "this host refuses it", fmt.Sprintf("no program of the host listens on port %d of %v, and no container has published it", p.DstPort, p.Dst), "publish the port by `overlayctl endpoint update NETWORK NAME --publish PORT:PORT`, or start the server"))
		return
	case r.Way.Here:
		step(passes("pass", "this host takes it", fmt.Sprintf("%v is its own address", p.Dst)))
		return
	case len(r.Obstacles) > 0:
		what, remedy, _ := strings.Cut(r.Obstacles[0], ": ")
		step(drops("firewall", "another firewall of this host drops it", what, remedy))
		return
	}
	if r.Led.IsValid() {
		step(passes("publish", fmt.Sprintf("this host leads it to %v", r.Led), fmt.Sprintf("port %d is published", p.DstPort)))
		p.Dst, p.DstPort = r.Led.Addr(), r.Led.Port()
	}
	if r.Own {
		p.Src = r.Way.Src
	}
	if to := w.inside(p); to != nil && (r.Led.IsValid() || strings.HasPrefix(r.Way.Device, nat.DevicePrefix)) {
		w.hand(host, to, p)
		return
	}
	if n := w.node(p.Dst); n != nil {
		step(passes("pass", "this host sends it on by "+r.Way.Device, fmt.Sprintf("%v is an address of %s", p.Dst, n.Name)))
		w.enter(ctx, n, p)
		return
	}
	out := passes("pass", fmt.Sprintf("this host sends it on by %s from its address %v", r.Way.Device, r.Way.Src), "it is for somebody outside of the cluster, and what becomes of it there is not known here")
	if !r.Own {
		out.Decision = "this host sends it on by " + r.Way.Device
	}
	step(out)
}

// enter has another node tell what becomes of a packet that comes to it from outside of the network.
func (w *walk) enter(ctx context.Context, n *statev1.Node, p vtep.Packet) {
	res, err := w.ask(ctx, n.Id, &overlaydv1.ExplainRequest{From: p.Src.String(), To: p.Dst.String(), Protocol: w.req.Protocol, Port: uint32(p.DstPort)})
	if err != nil {
		w.unanswered(n.Name, err)
		return
	}
	w.steps = append(w.steps, res.GetSteps()...)
}

// inside returns the endpoint that has the destination of a packet, or nil.
func (w *walk) inside(p vtep.Packet) *statev1.Endpoint {
	for _, n := range w.Cluster.Tables().Networks() {
		if e := w.Cluster.Tables().EndpointByIP(n.Id, p.Dst); e != nil {
			return e
		}
	}
	return nil
}

// hand tells what a container does with a packet that this host has routed to its network.
func (w *walk) hand(host Host, to *statev1.Endpoint, p vtep.Packet) {
	place := w.container(to)
	network, id, ok := w.Directory.InVTEP(to)
	if !ok {
		w.here(place, unknown("deliver", fmt.Sprintf("%s is on %s, and this host does not follow it there", place, w.nodeName(to.Node)), ""))
		return
	}
	var a vtep.Arrival
	if err := host.Deliver(&a, network, id, p.Bytes(0)); err != nil {
		w.here(place, unknown("deliver", "nobody can say whether the container takes it: "+err.Error(), ""))
		return
	}
	w.here(place, deliver(&a)...)
}
