package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/cni/pods"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// arriveTime is how long the destination's node has to answer.
const arriveTime = 6 * time.Second

// cross traces the packet across the underlay and through the remote host.
func (w *walk) cross(ctx context.Context, host Host, d *vtep.Departure) {
	peer := d.Peers[0]
	n := w.node(peer)
	begin := time.Now()
	if one, ok := host.(pathTester); ok {
		one.TestPath(ctx, peer)
	} else {
		host.TestPaths(ctx)
	}
	var path vtep.PathStatus
	for _, p := range host.Paths() {
		if p.Peer == peer {
			path = p
		}
	}
	probesReturn := slices.ContainsFunc(path.Tests, func(r pathmtu.TestResult) bool { return r.Back > 0 })
	res, err := w.askArrival(ctx, n, d, !probesReturn)
	heard := err == nil && res.HeardAgo >= 0 && time.Duration(res.HeardAgo)*time.Millisecond <= time.Since(begin)
	carried := underlay(&path, heard, err == nil, d.Sealed)
	w.silent = err != nil
	switch {
	case cause.HasCheck(carried, cause.CheckPath) && carried.Outcome == api.OutcomeWarns: // there is no way back
		carried.Outcome, carried.Reply = api.OutcomeDrops, true
	case carried.Outcome == api.OutcomePasses && !probesReturn:
		w.unchecked = append(w.unchecked, "the underlay, because no test packets were exchanged")
	}
	pathFails := cause.HasCheck(carried, cause.CheckPath) && carried.Outcome != api.OutcomePasses
	if to := cmp.Or(path.Remote, peer); w.silent && path.Why == "" && pathFails {
		if way, err := trace.RouteOf(path.Local, to, ""); err == nil { // otherwise the step says that there is no route
			carried = unreached(carried, way, w.peerName(peer), cmp.Or(path.Local, d.Source))
		}
	}
	w.addPathKind(&path)
	verdict.At(w.self(), cause.PlacePathTo.Named(w.peerName(peer)), carried)
	if !probesReturn && verdict.Is(carried, cause.StepPeerUnreachable) {
		far := res.GetFirewall()
		if far != nil {
			far.Node = w.peerName(peer)
		}
		carried = cmp.Or(firstRule(heard, w.underlayRule(host, peer, true), far), carried)
	}
	w.steps = append(w.steps, carried)
	if w.over() {
		return
	}
	if err != nil {
		w.unanswered(w.peerName(peer), err)
		return
	}
	w.addArrival(host, peer, res)
}

// addPathKind adds a step for a path through NAT, a relay or a TLS connection.
func (w *walk) addPathKind(p *vtep.PathStatus) {
	if p.Why == "" {
		return
	}
	decision := fmt.Sprintf("the path is direct, to %v", netip.AddrPortFrom(p.Remote, p.Port))
	switch {
	case p.Relay.IsValid() && p.TLS:
		decision = "the path is relayed by " + w.peerName(p.Relay) + ", over the TLS connection to that hub"
	case p.Relay.IsValid():
		decision = "the path is relayed by " + w.peerName(p.Relay)
	case p.TLS:
		decision = "the path is the TLS connection between the two nodes"
	}
	w.here(cause.PlacePathTo.Named(w.peerName(p.Peer)), verdict.Passes("relay", decision, p.Why))
}

// askArrival asks the node of the peer what it does with the datagram. n is nil if the peer has no node.
func (w *walk) askArrival(ctx context.Context, n *statev1.Node, d *vtep.Departure, checkFirewall bool) (*peerv1.ArriveResponse, error) {
	if n == nil {
		return nil, fmt.Errorf("%v is no longer a node of the cluster", d.Peers[0])
	}
	ctx, cancel := context.WithTimeout(ctx, arriveTime)
	defer cancel()
	req := &peerv1.ArriveRequest{
		Endpoint: w.to.Id, Source: w.sourceOf(d), Datagram: d.Outgoing, Sealed: d.Sealed, CheckFirewall: checkFirewall,
	}
	if w.client.IsValid() {
		req.Client = new(w.client.String())
	}
	var res *peerv1.ArriveResponse
	err := w.Cluster.AskExplainer(ctx, n.Id, func(ctx context.Context, c peerv1connect.ExplainServiceClient) (err error) {
		res, err = c.Arrive(ctx, req)
		return err
	})
	return res, err
}

// sourceOf returns the address by which the peer knows that a datagram is this host's.
func (x *Explainer) sourceOf(d *vtep.Departure) string {
	if self := x.Cluster.Tables().Node(x.selfID()); self.GetBehindNat() || !d.Source.IsValid() { // a TLS connection has no source
		return state.Identity(self).String()
	}
	return d.Source.String()
}

// addArrival adds the steps that a peer has reported, and the step for its reply.
func (w *walk) addArrival(host Host, peer netip.Addr, res *peerv1.ArriveResponse) {
	for _, s := range res.Steps {
		s.Node = w.peerName(peer) // do not trust the name that the peer reports
	}
	verdict.FailLostReply(res.Steps)
	w.steps = append(w.steps, res.Steps...)
	if !res.Connection {
		w.unchecked = append(w.unchecked, olderRelease(w.peerName(peer)))
	} else if res.Reply != nil && !w.over() {
		w.here(w.place(w.from), w.returns(host, res.Reply))
	}
}

// unreached adds this host's route to the step for a peer that answers nothing. local is this host's address.
func unreached(s *overlaydv1.Step, way *trace.RouteChoice, peer string, local netip.Addr) *overlaydv1.Step {
	if way.Unresolved {
		id, args := way.Unanswered()
		args["enter"] = ""
		return verdict.As(cause.CheckPath, verdict.Drops(id, args))
	}
	return verdict.Amend(s, cause.ID(s.Cause), cause.Args{"route": way, "peer": peer, "local": local})
}

// returns checks how this host handles the reply. The client's firewall was checked with the request.
func (w *walk) returns(host Host, reply *peerv1.ArriveRequest) *overlaydv1.Step {
	network, id, _ := w.Directory.InVTEP(w.from)
	source, _ := netip.ParseAddr(reply.Source) // an invalid one is unknown to the VTEP
	switch a, err := host.Arrive(network, id, source, reply.Datagram, reply.Sealed); {
	case err != nil:
		return unchecked(cause.CheckAnswer, "the reply", err)
	case a.Reason != forward.NotDropped:
		s := verdict.As(cause.CheckAnswer, verdict.Drops(cause.StepDropped, dropArgs("the reply", a.Reason)))
		return verdict.OfReply(s)
	}
	return verdict.Passes(cause.CheckAnswer, "the reply comes back the same way", "")
}

// Arrives implements controlplane.Explainer.
func (x *Explainer) Arrives(_ context.Context, req *peerv1.ArriveRequest) (*peerv1.ArriveResponse, error) {
	source, err := netip.ParseAddr(req.Source)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "source", "%q is not an IP address", req.Source)
	}
	host := x.Host()
	if host == nil {
		return nil, api.Errorf(api.Refused, "", "overlayd does not forward there: see `overlayctl cluster status` on that host")
	}
	res := &peerv1.ArriveResponse{HeardAgo: heardAgo(host, source), Connection: true}
	if req.CheckFirewall {
		res.Firewall = x.underlayRule(host, source, false)
	}
	to := pods.Endpoint(x.Cluster.Tables(), req.Endpoint)
	if to == nil {
		return nil, unknownEnd("endpoint", req.Endpoint)
	}
	network, id, ok := x.Directory.InVTEP(to)
	if !ok {
		res.Steps = verdict.At("", x.container(to), lost(errDetached))
		return res, nil
	}
	a, err := host.Arrive(network, id, source, req.Datagram, req.Sealed)
	if err != nil {
		return nil, err
	}
	client, _ := netip.ParseAddr(req.GetClient()) // it is absent unless the routing mesh keeps it
	decision := x.containerPolicy(to, policy.Ingress, fromClient(a.Packet, client))
	switch {
	case a.Reason != forward.NotDropped:
		res.Steps = verdict.At("", x.place(to), dropped("arrive", a.Reason))
	case verdict.Ended(decision):
		res.Steps = verdict.At("", x.place(to), decision...)
	case a.Uplink != "":
		res.Steps = verdict.At("", x.place(to), verdict.Drops(cause.StepFaultyTAP, cause.Args{"fault": a.Uplink, "inbound": true}))
	default:
		arrives := verdict.Passes("arrive", "overlayd takes it, and the bridge of the network delivers it", "")
		res.Steps = verdict.At("", x.place(to), append(decision, arrives)...)
		var steps []*overlaydv1.Step
		var d *vtep.Departure
		if pods.Is(to) {
			steps, d = x.receivePod(host, to, a)
		} else {
			steps, d = receive(host, network, id, a, false)
			verdict.At("", x.container(to), steps...)
		}
		res.Steps = append(res.Steps, steps...)
		if d != nil && d.Outgoing != nil {
			res.Reply = &peerv1.ArriveRequest{Source: x.sourceOf(d), Datagram: d.Outgoing, Sealed: d.Sealed}
		}
	}
	return res, nil
}

// heardAgo returns how many milliseconds ago the last datagram came from a VTEP, or -1.
func heardAgo(host Host, source netip.Addr) int64 {
	for _, p := range host.Peers() {
		ownAddress := !p.Relay.IsValid() && !addr.IsPlaceholder(p.Address)
		if (p.Address == source || ownAddress && p.Remote == source) && !p.Heard.IsZero() {
			return time.Since(p.Heard).Milliseconds()
		}
	}
	return -1
}

// summarizeTests reads the results of test packets. plainBack says that small plain ones came back. smallLost says that no small
// VXLAN one did. largeLost says that no full-size VXLAN one did, although other full-size ones came back.
func summarizeTests(tests []pathmtu.TestResult) (plainBack, smallLost, largeLost bool) {
	anyLargeBack := slices.ContainsFunc(tests, func(r pathmtu.TestResult) bool { return r.Full && r.Back > 0 })
	for _, r := range tests {
		vxlanLost := r.Shape == probe.ShapeVXLAN && r.Back == 0
		switch {
		case r.Shape == probe.ShapePlain && !r.Full:
			plainBack = r.Back > 0
		case vxlanLost && !r.Full:
			smallLost = true
		case vxlanLost && anyLargeBack:
			largeLost = true
		}
	}
	return plainBack, smallLost, largeLost
}

// underlay checks whether a path carries packets. heard: the remote host has just received something from this one.
// asked: it answered the control request. sealed: the packet is encrypted, so the remote daemon must be running.
func underlay(p *vtep.PathStatus, heard, asked, sealed bool) *overlaydv1.Step {
	tested, smallLost, largeLost := summarizeTests(p.Tests)
	reachable := slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool {
		return c.Chosen && c.State == pathmtu.StateReachable.String()
	})
	probed := !slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.State == vtep.StateNotProbed })
	size := fmt.Sprintf("the path carries packets of %d bytes", p.PathMTU)
	// The kernel of a host without its daemon refuses probes, and still forwards by the fast path.
	daemonDown := !asked && !sealed && p.ICMPError == unix.ECONNREFUSED
	faulty := p.Problem != "" && !tested && !heard && !daemonDown
	switch {
	case faulty && p.ICMPError == unix.ECONNREFUSED && !asked:
		return verdict.Drops(cause.StepPeerUnreachable, cause.Args{"problem": p.Problem})
	case faulty && p.ICMPError != 0 && p.ICMPError != unix.EMSGSIZE:
		return verdict.Drops(cause.StepPeerRejects, cause.Args{"error": p.ICMPError})
	case faulty, !p.Remote.IsValid():
		return verdict.Drops(cause.StepPeerUnreachable, cause.Args{"problem": p.Problem})
	case p.Loss.Lossy():
		return verdict.Warns(cause.StepUnderlayLoss, cause.Args{"percent": fmt.Sprintf("%.0f", 100*p.Loss.Ratio())})
	case tested && smallLost:
		return verdict.Drops(cause.StepVXLANEaten, nil)
	case tested && largeLost:
		return verdict.Warns(cause.StepLargeVXLANEaten, nil)
	case tested:
		return verdict.Passes(cause.CheckPath, "the underlay carries it", "test packets came back just now, and "+size)
	case heard && probed:
		return verdict.OfReply(verdict.Warns(cause.StepOneWay, nil))
	case daemonDown, probed && !asked && !reachable && !sealed:
		return verdict.Unknown(cause.StepPeerSilent, nil)
	case probed && (asked || !reachable):
		return verdict.Drops(cause.StepProbesLost, nil)
	}
	return verdict.Passes(cause.CheckPath, "the underlay carries it, as far as is known", size)
}
