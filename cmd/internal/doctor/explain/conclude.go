package explain

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/doctor/trace"
	"github.com/overlayd/overlayd/controlplane/api"
	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/forward"
)

// evidence is what became of a real packet.
type evidence struct {
	node, client string // where it was sent
	source       netip.Addr
	udp          bool
	outside      bool // its destination is no endpoint
	blind        bool // this kernel's drops cannot be read

	near      trace.Fate            // what this node saw
	failed    error                 // the error of the sending socket
	far       *peerv1.WatchResponse // what the destination's node saw; nil if it did not watch
	unwatched error                 // why the destination's node did not watch
}

// oneWay reports whether the packet is a datagram to which no reply was seen. Many servers ignore an empty one, so that proves nothing.
func (e *evidence) oneWay() bool { return e.udp && !e.near.Replied && !e.far.GetReplied() }

// located reports whether a fate ends with a certain loss. A loss on the host needs a drop that the kernel reported, or a reply that
// was seen on a wrong route. The kernel's tables are no proof there, because overlayd also forwards packets without them.
func located(f *trace.Fate) bool {
	return f.Located && (f.End.KernelReason != "" || f.Diverted || f.End.Place != trace.HostName)
}

// conclude lets the evidence overrule the prediction in out, which has the sightings.
func (e *evidence) conclude(out *overlaydv1.ExplainResponse) {
	out.Sent, out.Arrived = true, e.near.Answered || e.far.GetArrived()
	for i, s := range out.Steps {
		if verdict.Is(s, cause.StepNotFollowed) && cause.ID(s.Cause).Known() { // a newer node may have further causes
			out.Steps[i] = verdict.Amend(s, cause.ID(s.Cause), cause.Args{"sent": true})
		}
	}
	loss := e.loss(out.Sightings)
	forwarded := len(e.far.GetPath()) > 0 || e.near.Handover != nil && e.near.Handover.Place == e.client
	if forwarded {
		e.concludeForwarded(out, loss)
		return
	}
	if loss != nil && out.Outcome == api.OutcomeDrops && attribute(verdict.Last(out.Steps), loss, out.Arrived) {
		return
	}
	all := e.conclusions(out, loss)
	c := all[slices.IndexFunc(all, func(c conclusion) bool { return c.when })]
	e.draw(out, c)
	if c.unchecked != "" {
		out.Unchecked = append(out.Unchecked, c.unchecked)
	}
}

// conclusion is a row of the table that says how a real packet ends the explanation. Without step and unseen, the predicted steps stay.
type conclusion struct {
	when   bool
	step   *overlaydv1.Step // the new last step
	unseen cause.Cause      // in place of step: the cause of an unknown one, which names the last sighting

	cuts         bool   // the predicted steps beyond the new one were not taken
	replaces     bool   // the new step takes the place of the last predicted one
	inconclusive bool   // it does not overrule a predicted drop
	notArrived   bool   // the reply may not be the destination's
	ofReply      bool   // the new step is about the reply
	fails        bool   // the connection was seen to fail, even if the step is unknown
	unchecked    string // what the evidence does not cover
}

// conclusions returns the table, with the strongest evidence first. The first row that applies counts. loss may be nil.
func (e *evidence) conclusions(out *overlaydv1.ExplainResponse, loss *overlaydv1.Step) []conclusion {
	predicted, far, sightings := verdict.Last(out.Steps), e.far.GetFate(), e.far.GetSightings()
	var (
		answered, oneWay = e.near.Answered, e.oneWay()
		failedHere       = e.near.Outcome() == api.OutcomeDrops
		delivered        = far.GetOutcome() == api.OutcomePasses
		reachedInterface = len(sightings) > 0 && sightings[len(sightings)-1].Seen
		tracedToOutside  = e.outside && !e.blind
		dropPredicted    = out.Outcome == api.OutcomeDrops
		replyDoomed      = dropPredicted && predicted.GetReply()
		hostMayReply     = out.Outcome == api.OutcomeUnknown && cause.HasCheck(predicted, cause.CheckPass)
		silentPeer       = stillSilent(predicted)
		taken            = oneWay && delivered && !replyDoomed && !failedHere
		hasDoubts        = slices.ContainsFunc(out.Steps, func(s *overlaydv1.Step) bool { return s.Outcome == api.OutcomeUnknown })
	)
	return []conclusion{
		{when: loss != nil, step: loss, cuts: true},

		// The client got a reply.
		{when: answered && hostMayReply, step: verdict.Unknown(cause.StepHostReplies, nil), notArrived: true},
		{
			when: answered && dropPredicted && !delivered && !tracedToOutside,
			step: verdict.Unknown(cause.StepContradicted, nil), inconclusive: true, notArrived: !e.far.GetArrived(),
		},
		{when: answered, step: verdict.Passes(cause.CheckSend, "a real one got its reply", "")},

		// Without a reply, only a delivered datagram contradicts a predicted drop.
		{when: taken && hasDoubts, step: far, unchecked: "a reply, because none was seen, and a step that is unknown may stop it"},
		{when: taken, step: far},
		{when: dropPredicted},

		// The connection fails, although no drop was predicted or located.
		{when: far.GetOutcome() == api.OutcomeUnknown, step: far, cuts: true, fails: true},
		{when: e.outside && failedHere && (e.near.Exit != nil || e.endsElsewhere()), step: e.near.End, fails: true},
		{when: !oneWay && !out.Arrived && silentPeer != nil, step: silentPeer, replaces: true, ofReply: true, fails: true},
		{when: e.failed != nil, unseen: cause.StepNoReply.With(cause.Args{"error": e.failed}), fails: true},
		{
			when:   !oneWay || failedHere && out.Arrived,
			unseen: cause.StepNoReply.With(cause.Args{"silent": true, "answered": out.Arrived && !oneWay}), ofReply: true, fails: true,
		},

		// No reply was sent to a datagram.
		{when: e.outside}, // Unchecked names the rest of the way
		{when: e.far == nil, unseen: cause.StepUnwatched.With(nil)},
		{when: reachedInterface, unchecked: "drops between the destination's interface and its socket, which its node cannot see"},
		{when: true, unseen: cause.StepNoReply.With(cause.Args{"missing": true}), fails: true},
	}
}

// draw applies a conclusion. A predicted drop that the packet has passed becomes a warning.
func (e *evidence) draw(out *overlaydv1.ExplainResponse, c conclusion) {
	last, predicted := c.step, verdict.Last(out.Steps)
	if c.unseen.Found() {
		last = lastSeen(out, c.unseen)
	}
	if last == nil {
		return
	}
	if c.cuts {
		out.Steps = before(out.Steps, last, out.Arrived)
	} else if c.replaces {
		out.Steps = out.Steps[:len(out.Steps)-1]
	}
	if out.Outcome == api.OutcomeDrops && !c.inconclusive && slices.Contains(out.Steps, predicted) {
		predicted.Outcome, predicted.Decision = api.OutcomeWarns, verdict.Overruled+predicted.Decision
	}
	last.Reply = last.Reply || c.ofReply
	out.Arrived = out.Arrived && !c.notArrived
	e.end(out, last)
	if c.fails {
		out.Outcome = api.OutcomeDrops
	}
}

// stillSilent returns the step for a peer that has answered neither probes nor a real packet. It is nil for any other prediction.
func stillSilent(predicted *overlaydv1.Step) *overlaydv1.Step {
	if !verdict.Is(predicted, cause.StepPeerSilent) {
		return nil
	}
	return verdict.Amend(predicted, cause.StepPeerSilent, cause.Args{"failed": true})
}

// attribute marks a predicted drop as seen if it accounts for a loss, and reports whether it does. It then stays the last step,
// because only the prediction knows overlayd's part in it.
func attribute(predicted, loss *overlaydv1.Step, arrived bool) bool {
	if !confirms(predicted, loss) {
		if !misdirects(predicted, loss, arrived) {
			return false
		}
		predicted.Reason += fmt.Sprintf("; a real one was then lost on %s, at %s: %s", loss.Node, loss.Place, loss.Decision)
	}
	predicted.Observed, predicted.KernelReason = true, loss.KernelReason
	return true
}

// concludeSize adds the result of the full-size pings. network is the place of a loss in the overlay.
func (e *evidence) concludeSize(out *overlaydv1.ExplainResponse, size trace.Size, network string) {
	switch {
	case size.Loss != nil:
		out.Steps = append(out.Steps, size.Loss)
		if size.Loss.Outcome == api.OutcomeDrops {
			out.Outcome = api.OutcomeDrops
		}
	case size.Full == 0:
		out.Unchecked = append(out.Unchecked, "full-size packets, because the destination answers no ping")
	case size.Lost == nil:
	case e.outside:
		e.end(out, size.Lost.End)
		out.Outcome = api.OutcomeDrops
	default: // only a warning, because overlayd adapts the MTU to the paths between nodes
		s := size.Lost.End
		s.Outcome = api.OutcomeWarns
		if !located(size.Lost) {
			s = verdict.Amend(s, cause.StepLargeLostOverlay, nil)
			s.Place = network
		}
		out.Steps = append(out.Steps, s)
	}
}

// end adds the last step. It is at the client, unless it has a node.
func (e *evidence) end(out *overlaydv1.ExplainResponse, s *overlaydv1.Step) {
	if s.Node == "" {
		s.Node, s.Place = e.node, e.client
	}
	s.Observed, out.Steps, out.Outcome, out.Unchecked = true, append(out.Steps, s), s.Outcome, nil
}

// endsElsewhere reports whether this host has followed a packet for the outside beyond the client. overlayd has no part in the host's
// next hops, so those count without the kernel's word.
func (e *evidence) endsElsewhere() bool {
	s := e.near.End
	if s.Outcome == api.OutcomeUnknown {
		return s.Place != e.client
	}
	return verdict.Is(s, cause.NeighborFailed, cause.DefaultRoute, cause.ContainerGateway)
}

// confirms reports whether a loss is the predicted one.
func confirms(predicted, loss *overlaydv1.Step) bool {
	switch {
	case predicted.Node != loss.Node:
		return false
	case predicted.Place == loss.Place:
		return sameCause(predicted, loss) || loss.KernelReason == ""
	case verdict.Is(predicted, cause.StepPeerUnreachable) && cause.HasCheck(loss, cause.CheckFirewall): // the rule is this host's own
		return false
	}
	return loss.Place == trace.HostName || cause.HasCheck(predicted, cause.CheckPath) && cause.HasCheck(loss, cause.CheckPath)
}

// sameCause reports whether a loss is of the predicted kind. To a trace, the rules of a network policy are a firewall.
func sameCause(predicted, loss *overlaydv1.Step) bool {
	isRule := cause.HasCheck(predicted, cause.CheckPolicy) || verdict.Is(predicted, cause.StepUnderlayRule)
	return cause.CheckOf(predicted) == cause.CheckOf(loss) || isRule && cause.HasCheck(loss, cause.CheckFirewall)
}

// misdirects reports whether a predicted step sends the frame to the wrong MAC address, so that a loss further on is its effect.
func misdirects(predicted, loss *overlaydv1.Step, arrived bool) bool {
	wrong := verdict.Is(predicted, cause.StepStaleNeighbor) && (cause.HasCheck(predicted, cause.CheckAnswer)) == arrived
	return wrong && cause.HasCheck(loss, cause.CheckForward, cause.CheckNeighbor, cause.CheckBridge, cause.CheckAddress)
}

// loss returns the step at which the packet or its reply was seen to be lost, or nil.
func (e *evidence) loss(sightings []*overlaydv1.Sighting) *overlaydv1.Step {
	for r := forward.NotDropped + 1; r < forward.NumReasons && !e.near.Answered; r++ {
		if i := slices.IndexFunc(sightings, func(s *overlaydv1.Sighting) bool { return s.Drop == r.String() }); i >= 0 {
			return verdict.At(sightings[i].Node, sightings[i].Place, dropped(cause.CheckForward, r))[0]
		}
	}
	if located(&e.near) {
		return e.near.End
	}
	// If the client got a reply, a later attempt has passed. Then only a drop during the handshake counts.
	if s := e.far.GetFate(); s.GetOutcome() == api.OutcomeDrops && (!e.near.Answered || cause.HasCheck(s, cause.CheckHandshake)) {
		return s
	}
	return nil
}

// before returns the predicted steps that a lost packet has taken.
func before(steps []*overlaydv1.Step, loss *overlaydv1.Step, arrived bool) []*overlaydv1.Step {
	n := len(steps)
	if !arrived {
		n = slices.IndexFunc(steps, func(s *overlaydv1.Step) bool { return s.Node == loss.Node && s.Place == loss.Place })
		if n < 0 { // it is lost on a host: at the egress of the first, or the ingress of the last
			n = slices.IndexFunc(steps, func(s *overlaydv1.Step) bool { return cause.HasCheck(s, cause.CheckPath, cause.CheckDeliver) })
			if i := slices.IndexFunc(steps, func(s *overlaydv1.Step) bool { return s.Node == loss.Node }); i > 0 {
				n = i
			}
		}
		if n < 0 {
			n = len(steps)
		}
	}
	return slices.DeleteFunc(steps[:n], func(s *overlaydv1.Step) bool {
		return cause.HasCheck(s, cause.CheckAnswer) && s.Outcome == api.OutcomePasses
	})
}

// lastSeen returns an unknown step that names the last sighting.
func lastSeen(out *overlaydv1.ExplainResponse, c cause.Cause) *overlaydv1.Step {
	for _, s := range out.Sightings {
		if s.Seen {
			c = c.With(cause.Args{"node": s.Node, "place": s.Place})
		}
	}
	return c.Step(api.OutcomeUnknown)
}
