package explain

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// This file follows a real packet beyond a container that translates, forwards or proxies it. The hosts watch only up to that
// container's host. If the evidence ends there, the container sends a test packet of its own to the next address.

// maxHops is how many such containers a trace passes. They may form a loop.
const maxHops = 2

func flowOf(p vtep.Packet) trace.Flow {
	return trace.Flow{Protocol: p.Protocol, Src: netip.AddrPortFrom(p.Src, p.SrcPort), Dst: netip.AddrPortFrom(p.Dst, p.DstPort)}
}

// reportHandover adds to res what the watched container c has done with a packet for dst.
func reportHandover(res *peerv1.WatchResponse, fate *trace.Fate, c *vtep.Container, dst netip.Addr) {
	h := fate.Handover
	first := slices.IndexFunc(fate.Path, func(s *overlaydv1.Step) bool { return s.Place == h.Place })
	res.Path, res.Forwarded = fate.Path[max(first, 0):], h.Flow.Packet().Bytes(0)
	if located(fate) || c.Veth != "" { // a pod is on no bridge of overlayd
		return
	}
	args := cause.Args{"container": h.Place}
	endsHere := verdict.Is(fate.End, cause.StepLeftSight) && fate.End.Place == h.Place
	leavesCluster := verdict.Is(fate.End, cause.StepLeftHost) && !fate.Exit.Tunneled
	switch {
	case endsHere && h.Device != c.Inside.Interface, leavesCluster:
		res.Fate = fate.End
		return
	case endsHere && !maySendFrom(&c.Attached, h.Flow.Src.Addr()):
		args["what"], args["source"] = "it", h.Flow.Src.Addr()
	case verdict.Is(fate.End, cause.StepReplyLeft) && !maySendFrom(&c.Attached, dst):
		args["what"], args["source"] = "the reply", dst
	default:
		return
	}
	res.Fate = verdict.Drops(cause.StepForeignSource, args)
	res.Fate.Place, res.Fate.Reply = h.Place, fate.Arrived
}

// forwarded returns the packet as a container has sent it on, and the steps that show it.
func (e *evidence) forwarded() (vtep.Packet, []*overlaydv1.Step) {
	if len(e.far.GetPath()) == 0 {
		return *e.near.Handover.Flow.Packet(), e.near.Path
	}
	p, _ := vtep.ParsePacket(e.far.Forwarded) // an invalid one is not followed
	return p, e.far.Path
}

// concludeForwarded replaces the prediction, from the container on that has sent the packet elsewhere. loss may be nil.
func (e *evidence) concludeForwarded(out *overlaydv1.ExplainResponse, loss *overlaydv1.Step) {
	p, path := e.forwarded()
	at := cmp.Or(path...)
	for i, s := range out.Steps {
		if s.Node == at.GetNode() && s.Place == at.GetPlace() || verdict.Ended(out.Steps[:i+1]) {
			out.Steps = out.Steps[:i]
			break
		}
	}
	out.Steps = append(out.Steps, path...)
	far, failed := e.far.GetFate(), e.near.Outcome() == api.OutcomeDrops
	switch {
	case loss != nil:
		e.end(out, loss)
		return
	case e.near.Answered:
		e.end(out, verdict.Passes(cause.CheckSend, "a real one got its reply", ""))
	case far.GetOutcome() == api.OutcomeUnknown, far != nil && !failed:
		e.end(out, far)
	default:
		s := verdict.Unknown(cause.StepForwarded, cause.Args{
			"source": p.Src, "destination": p.Dst, "failed": failed, "foreign": len(e.far.GetPath()) > 0 && p.Src == e.source,
		})
		s.Reply = failed
		e.end(out, verdict.At(at.GetNode(), at.GetPlace(), s)[0])
	}
	if failed {
		out.Outcome = api.OutcomeDrops
	}
}

// beyond goes on from a last step with the cause cause.StepForwarded.
func (w *walk) beyond(ctx context.Context, e *evidence, out *overlaydv1.ExplainResponse) {
	p, _ := e.forwarded()
	from, last := w.from, len(out.Steps)-1
	if len(e.far.GetPath()) > 0 {
		from = w.watched()
	}
	next := w.sendFrom(ctx, from, netip.AddrPortFrom(p.Dst, p.DstPort))
	switch next.GetOutcome() {
	case api.OutcomePasses:
		out.Steps[last] = verdict.Amend(out.Steps[last], cause.StepForwarded, cause.Args{"works": true})
	case api.OutcomeDrops:
		out.Steps[last] = verdict.Amend(out.Steps[last], cause.StepForwarderFails, nil)
		out.Steps[last].Outcome = api.OutcomeWarns
		out.Steps, out.Sightings = append(out.Steps, next.Steps...), append(out.Sightings, next.Sightings...)
	}
}

// behindProxy reports whether the server answers each connection with one of its own that fails, and adds the steps of that. again
// makes another connection.
func (w *walk) behindProxy(ctx context.Context, first *evidence, again func() *evidence, out *overlaydv1.ExplainResponse) bool {
	upstream := trace.FailingUpstream(first.upstreams(), func() []trace.Flow { return again().upstreams() })
	next := w.sendFrom(ctx, w.to, upstream)
	if next.GetOutcome() != api.OutcomeDrops {
		return false
	}
	s := verdict.Warns(cause.StepProxy, cause.Args{"upstream": upstream, "count": trace.ProxyRounds})
	s.Observed = true
	out.Steps = slices.Concat(out.Steps, verdict.At(w.nodeName(w.to.Node), w.container(w.to), s), next.Steps)
	out.Outcome = api.OutcomeUnknown
	return true
}

func (e *evidence) upstreams() (all []trace.Flow) {
	for _, b := range e.far.GetUpstreams() {
		if p, err := vtep.ParsePacket(b); err == nil {
			all = append(all, flowOf(p))
		}
	}
	return all
}

// sendFrom explains a real packet of another container. It returns nil if that is not possible.
func (w *walk) sendFrom(ctx context.Context, from *statev1.Endpoint, to netip.AddrPort) *overlaydv1.ExplainResponse {
	_, forWorker := w.Cluster.CallingWorker(ctx) // the next node would check the rights of this one, and not the worker's
	if forWorker || w.hops >= maxHops || !to.IsValid() {
		return nil
	}
	target := to.Addr().String()
	t := w.Cluster.Tables()
	e := cmp.Or(t.EndpointByIP(from.Network, to.Addr()), pods.At(t, "", target), w.inside(to.Addr()))
	if e.GetNode() != "" {
		target += "=" + e.Id
	}
	req := &peerv1.ExplainRequest{Hops: w.hops + 1, Request: &overlaydv1.ExplainRequest{
		From: from.Id, To: target, Protocol: w.req.Protocol, Port: uint32(to.Port()), Send: true,
	}}
	var res *overlaydv1.ExplainResponse
	if from.Node == w.selfID() {
		res, _ = w.follow(ctx, req) // the steps so far hold without it
	} else {
		res, _ = w.ask(ctx, from.Node, req)
	}
	return res
}
