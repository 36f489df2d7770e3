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
	delivered := e.far.GetFate().GetOutcome() == api.OutcomePasses
	replyDoomed := out.Outcome == api.OutcomeDrops && verdict.Last(out.Steps).GetReply()
	switch {
	case forwarded:
		e.concludeForwarded(out, loss)
	case loss != nil:
		e.concludeLost(out, loss)
	case e.near.Answered:
		e.concludeAnswered(out)
	case e.oneWay() && delivered && !replyDoomed && e.near.Outcome() != api.OutcomeDrops:
		overrule(out, verdict.Last(out.Steps))
		e.end(out, e.far.GetFate())
	case out.Outcome == api.OutcomeDrops: // nothing contradicts the predicted drop, so it stays the last step
	default:
		e.concludeUnanswered(out)
	}
}

// overrule turns the last predicted step into a warning, if the prediction was a drop.
func overrule(out *overlaydv1.ExplainResponse, predicted *overlaydv1.Step) {
	if out.Outcome == api.OutcomeDrops {
		predicted.Outcome = api.OutcomeWarns
		predicted.Decision = verdict.Overruled + predicted.Decision
	}
}

// concludeLost handles a packet that was seen to be lost. A predicted drop that accounts for the loss stays the last step, because
// only the prediction knows overlayd's part in it.
func (e *evidence) concludeLost(out *overlaydv1.ExplainResponse, loss *overlaydv1.Step) {
	predicted := verdict.Last(out.Steps)
	dropPredicted := out.Outcome == api.OutcomeDrops
	switch {
	case dropPredicted && confirms(predicted, loss):
		predicted.Observed, predicted.KernelReason = true, loss.KernelReason
	case dropPredicted && misdirects(predicted, loss, out.Arrived):
		predicted.Observed, predicted.KernelReason = true, loss.KernelReason
		predicted.Reason += fmt.Sprintf("; a real one was then lost on %s, at %s: %s", loss.Node, loss.Place, loss.Decision)
	default:
		out.Steps = before(out.Steps, loss, out.Arrived)
		if slices.Contains(out.Steps, predicted) {
			overrule(out, predicted)
		}
		e.end(out, loss)
	}
}

// concludeAnswered handles a packet that got a reply. The outcome is unknown if the reply may not be the destination's.
func (e *evidence) concludeAnswered(out *overlaydv1.ExplainResponse) {
	predicted := verdict.Last(out.Steps)
	seenAtDestination := e.far.GetFate().GetOutcome() == api.OutcomePasses
	tracedToOutside := e.outside && !e.blind
	switch {
	case out.Outcome == api.OutcomeUnknown && cause.HasCheck(predicted, cause.CheckPass):
		out.Arrived = false
		e.end(out, verdict.Unknown(cause.StepHostReplies, nil))
	case out.Outcome == api.OutcomeDrops && !seenAtDestination && !tracedToOutside:
		out.Arrived = e.far.GetArrived()
		e.end(out, verdict.Unknown(cause.StepContradicted, nil))
	default:
		overrule(out, predicted)
		e.end(out, verdict.Passes(cause.CheckSend, "a real one got its reply", ""))
	}
}

// concludeUnanswered handles a packet that got no reply, although no drop was predicted or located. The first case that applies
// has the most specific evidence. The last four are for a datagram to which no reply was sent.
func (e *evidence) concludeUnanswered(out *overlaydv1.ExplainResponse) {
	predicted, far := verdict.Last(out.Steps), e.far.GetFate()
	switch {
	case far.GetOutcome() == api.OutcomeUnknown:
		out.Steps = before(out.Steps, far, out.Arrived)
		e.fail(out, far)
	case e.outside && e.near.Outcome() == api.OutcomeDrops && (e.near.Exit != nil || e.endsElsewhere()):
		e.fail(out, e.near.End)
	case !e.oneWay() && !out.Arrived && verdict.Is(predicted, cause.StepPeerSilent):
		out.Steps = out.Steps[:len(out.Steps)-1]
		predicted.Reply = true
		e.fail(out, verdict.Amend(predicted, cause.StepPeerSilent, cause.Args{"failed": true}))
	case e.failed != nil:
		e.fail(out, lastSeen(out, cause.StepNoReply, cause.Args{"error": e.failed}))
	case !e.oneWay() || e.near.Outcome() == api.OutcomeDrops && out.Arrived:
		s := lastSeen(out, cause.StepNoReply, cause.Args{"silent": true, "answered": out.Arrived && !e.oneWay()})
		s.Reply = true
		e.fail(out, s)
	case e.outside: // Unchecked names the rest of the way
	case e.far == nil:
		e.end(out, lastSeen(out, cause.StepUnwatched, cause.Args{}))
	case len(e.far.Sightings) > 0 && e.far.Sightings[len(e.far.Sightings)-1].Seen:
		out.Unchecked = append(out.Unchecked, "drops between the destination's interface and its socket, which its node cannot see")
	default:
		e.fail(out, lastSeen(out, cause.StepNoReply, cause.Args{"missing": true}))
	}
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
		e.fail(out, size.Lost.End)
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

// fail is end for a connection that was seen to fail, even if the step is unknown.
func (e *evidence) fail(out *overlaydv1.ExplainResponse, s *overlaydv1.Step) {
	e.end(out, s)
	out.Outcome = api.OutcomeDrops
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
func lastSeen(out *overlaydv1.ExplainResponse, id cause.ID, args cause.Args) *overlaydv1.Step {
	for _, s := range out.Sightings {
		if s.Seen {
			args["node"], args["place"] = s.Node, s.Place
		}
	}
	return verdict.Unknown(id, args)
}
