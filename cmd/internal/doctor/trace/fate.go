package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// Fate is what became of a packet and its reply on this host.
type Fate struct {
	Path []*overlaydv1.Step // what was seen before End
	End  *overlaydv1.Step

	Arrived  bool // the destination took the packet
	Replied  bool // a reply was seen on this host
	Answered bool // the client got the reply
	Failed   bool // the packet or its reply was seen to stay away, even if End is unknown
	Located  bool // End is a loss on this host, with its cause
	Diverted bool // this host has routed the reply out by another device than the request came in on

	Request   Flow      // as it was last seen, after any NAT
	Exit      *Exit     // set if the evidence ends where a packet leaves this host
	Handover  *Handover // set if a container has translated or forwarded the request
	Unchecked []string  // what the evidence does not cover
}

// Outcome returns that of the connection.
func (f *Fate) Outcome() string {
	if f.Failed {
		return api.OutcomeDrops
	}
	return f.End.GetOutcome()
}

// Exit is a packet that leaves this host.
type Exit struct {
	Flow     Flow
	Tunneled bool
	Datagram *Datagram      // nil = it is not in VXLAN
	NoTrack  *firewall.Rule // exempts a forwarded request from conntrack; nil = none is known
}

// outcome is what the client's socket reports.
type outcome struct {
	answered bool
	failed   error
}

// at marks a step as observed at a place on this host.
func (t *Track) at(place string, s *overlaydv1.Step) *overlaydv1.Step {
	s.Node, s.Place, s.Observed = t.observer.node, place, true
	return s
}

// judge reads the evidence.
func (t *Track) judge(o outcome) (f Fate) {
	there, back := t.requests(), t.replies()
	if o.answered { // how a proxy has got its answer does not matter then
		there = there.direct()
	}
	f.Handover = t.handover(there)
	last := there.last()
	f.Path, f.Request = t.path(there), t.flow
	if last != nil {
		f.Request = last.Flow
	}
	f.Answered, f.Replied = o.answered, len(back) > 0
	f.Arrived = f.Answered || f.Replied
	if f.Arrived && last.delivers() {
		f.Path = append(f.Path, t.at(last.device.place.Name, verdict.Passes(cause.CheckDeliver, "gets it", "")))
	}
	switch {
	case o.answered:
		t.judgeAnswered(&f)
	case f.Replied:
		f.Path = append(f.Path, t.path(back)...)
		t.judgeReply(&f, there, back)
	case last == nil && t.origin == nil:
		f.End = t.at(HostName, verdict.Unknown(cause.StepNotSeen, cause.Args{"source": t.flow.Src.Addr()}))
	case last == nil:
		t.blame(&f, t.surveyStart(t.origin, request, t.flow, o.failed), 0)
	case last.delivers():
		t.judgeDelivery(&f, there)
	default:
		t.follow(&f, there, 0)
	}
	if t.origin != nil && !o.answered && (f.Replied || expectsReply(t.flow)) {
		f.Failed = true
	}
	t.checkGateways(&f)
	t.checkNeighbors(&f, slices.Concat(there, back))
	if t.observer.overrun && !f.Answered && f.End.KernelReason == "" {
		f.Located, f.End.Outcome = false, api.OutcomeUnknown
		f.End.Reason += "; the host is so busy that explain has missed packets, so try again"
	}
	return f
}

// judgeAnswered looks for losses that a reply does not rule out.
func (t *Track) judgeAnswered(f *Fate) {
	f.End = t.at(t.origin.Name, verdict.Passes(cause.CheckSend, "a real one got its reply", ""))
	if t.judgeHandshake(f) {
		return
	}
	if there := t.requests(); len(there) == 0 || there[0].count == 1 { // the first attempt has passed
		return
	}
	for _, p := range t.observer.places {
		d := cmp.Or(t.dropOf(p, request, f.Request), t.dropOf(p, reply, t.flow.reverse()))
		if d != nil && isLoss(d) {
			s := verdict.Warns(cause.StepFirstDropped, cause.Args{"meaning": kerneldrops.Explain(d.Reason, d.Function).Text})
			s.Reason += (&scene{drop: d}).evidence()
			s.KernelReason, f.Path = d.Reason, append(f.Path, t.at(p.Name, s))
			return
		}
	}
	f.Path = append(f.Path, t.at(t.origin.Name, verdict.Warns(cause.StepFirstDropped, nil)))
}

// judgeHandshake reports whether the client's ACK is dropped. The client then has a connection, and the server has none.
func (t *Track) judgeHandshake(f *Fate) bool {
	if t.flow.Protocol != header.ProtoTCP {
		return false
	}
	s := &scene{}
	if l := t.leg(handshake, Flow{}); len(l) > 0 {
		s = t.survey(l)
	} else if t.origin != nil {
		s = t.surveyStart(t.origin, handshake, t.flow, nil)
	}
	if s.drop == nil || kerneldrops.Explain(s.drop.Reason, s.drop.Function).Harmless {
		return false
	}
	t.blame(f, s, 0)
	f.End.Check = string(cause.CheckHandshake)
	return true
}

// judgeDelivery decides about a packet that has reached the stack of its destination, and has no reply.
func (t *Track) judgeDelivery(f *Fate, there leg) {
	last := there.last()
	s, place := t.survey(there), last.device.place
	if s.cause() != nil && !t.dropsDuplicate(s, last) {
		t.blame(f, s, 0)
		return
	}
	if len(t.leg(refusal, Flow{})) > 0 {
		f.Located, f.End = true, t.at(place.Name, s.drops(cause.StepReset, nil))
		return
	}
	if !expectsReply(t.flow) && !s.hasSocket() { // NAT has sent it on, to where it was not seen
		f.End = t.at(place.Name, s.step(api.OutcomeUnknown, cause.StepVanishes, cause.Args{"blind": t.observer.blind}))
		return
	}
	_, back := t.roles()
	start := t.surveyStart(place, back, last.reverse(), nil)
	if !expectsReply(t.flow) { // the server may have sent nothing, so a rule counts without a drop
		start.traced = false
	}
	switch {
	case last.role == request && start.cause() != nil:
		f.Arrived, f.Path = true, append(f.Path, t.at(place.Name, verdict.Passes(cause.CheckDeliver, "gets it", "")))
		t.blame(f, start, 0)
	case expectsReply(t.flow):
		t.silent(f, s)
		f.Arrived = s.traced && last.Protocol == header.ProtoUDP
	case s.traced:
		f.Arrived = true
		f.End = t.at(place.Name, verdict.Passes(cause.CheckDeliver, "gets it", fmt.Sprintf("a socket on port %d took it", last.Dst.Port())))
		f.Unchecked = append(f.Unchecked, "the way back, because the server sent no reply")
	default:
		reason := fmt.Sprintf("a program listens on port %d", last.Dst.Port())
		f.End = t.at(place.Name, verdict.Passes(cause.CheckDeliver, "has it on "+last.device.Name, reason))
		f.Unchecked = append(f.Unchecked, fmt.Sprintf("drops between that device and the socket (%v)", t.observer.blind))
	}
}

// dropsDuplicate reports whether a server has only discarded a repeated SYN, while a fault holds back its reply to the first.
func (t *Track) dropsDuplicate(s *scene, last *sighting) bool {
	isRepeatedSYN := last.Protocol == header.ProtoTCP && last.count > 1
	if !isRepeatedSYN || !verdict.Is(s.cause(), cause.StepKernel) {
		return false
	}
	isHarmless := kerneldrops.Explain(s.drop.Reason, s.drop.Function).Harmless
	return isHarmless && t.surveyStart(s.place, reply, last.reverse(), nil).cause() != nil
}

// hasSocket reports whether the packet is for this place after NAT, and a socket there is bound to its destination.
func (s *scene) hasSocket() bool { return s.stack != nil && s.stack.route.local && s.stack.listens }

// silent ends the fate at a destination that has the packet, and of which no answer was seen.
func (t *Track) silent(f *Fate, s *scene) {
	args := cause.Args{"device": s.seen.device.Name, "query": s.flow.Protocol == header.ProtoUDP}
	if s.flow.Protocol == protoNeighbor {
		f.Located, f.End = true, t.at(s.place.Name, s.drops(cause.StepIgnoresARP, args))
		return
	}
	f.Failed, f.End = true, t.at(s.place.Name, verdict.OfReply(s.step(api.OutcomeUnknown, cause.StepServerSilent, args)))
}

// judgeReply decides about a reply that the client's socket did not get, or whose client is elsewhere.
func (t *Track) judgeReply(f *Fate, there, back leg) {
	last, wrong := back.last(), t.wrongSource(there, back)
	switch {
	case wrong != nil && last.delivers():
		f.Located, f.End = true, wrong
	case t.origin == nil && last.leaves() && t.survey(back).drop == nil:
		t.judgeReturn(f, there, back)
		if !expectsReply(t.flow) && verdict.Is(f.End, cause.StepReplyLeft) { // no later packet of the client could confirm it
			f.Exit, f.End = nil, t.at(last.device.place.Name, verdict.Passes(cause.CheckAnswer, "the reply leaves intact", ""))
			f.Unchecked = append(f.Unchecked, fmt.Sprintf("the way of the reply from here to %v", last.Dst.Addr()))
		}
	default:
		t.follow(f, back, 0)
	}
}

// judgeReturn decides about a reply that leaves for a client elsewhere.
func (t *Track) judgeReturn(f *Fate, there, back leg) {
	if t.judgeHandshake(f) {
		return
	}
	last, wrong := back.last(), t.wrongSource(there, back)
	f.Exit = exitOf(last)
	came, to := cmp.Or(there...), last.handled().Dst.Addr()
	tunneled, onHost := came != nil && came.outer.valid(), last.device.place.isHost()
	switch {
	case len(t.leg(handshake, Flow{}))+len(t.leg(abort, Flow{})) > 0:
		f.Answered = true
		answered := verdict.Passes(cause.CheckAnswer, "the client gets the reply", "its next packet has come back")
		f.End = t.at(cause.PlacePathTo.Named(to), answered)
	case wrong != nil && onHost:
		f.Located, f.End = true, wrong
	case tunneled && onHost && !last.outer.valid() && last.device.Kind != "tuntap":
		args := cause.Args{"uplink": last.device.Name, "destination": last.Dst.Addr(), "route": back.way()}
		f.End = t.at(HostName, verdict.Drops(cause.StepReplyNotTunneled, tunnelArgs(cmp.Or(t.observer.tunnels(came.vni)...), args)))
		f.Located, f.End.Reply = true, true
	case tunneled && last.outer.valid() && last.dstMAC != addr.Broadcast && !t.sentTo(last, came.outer.Src.Addr()):
		args := cause.Args{"vtep": to, "source": came.outer.Src.Addr(), "mac": last.dstMAC}
		f.End = t.at(HostName, verdict.Unknown(cause.StepOtherVTEP, tunnelArgs(cmp.Or(t.observer.tunnels(last.vni)...), args)))
		f.End.Reply = true
	case t.reported(f, last):
	case !onHost && came != nil && came.device.place.isHost():
		f.End = t.at(last.device.place.Name, unseenOnHost(there.last(), last))
	default:
		args := cause.Args{"what": "the reply", "source": last.handled().Src.Addr(), "destination": to}
		f.End = t.at(cause.PlacePathTo.Named(to), verdict.Unknown(cause.StepReplyLeft, args))
		in, way := there.entry(last.device.place), back.way()
		if !onHost || in == nil || way == nil {
			return
		}
		if there.first(func(s *sighting) bool { return s.device.place.isHost() && s.device.Name == way.Device }) == nil {
			args["device"], args["owner"], args["route"] = way.Device, in.Name, way
			f.End = t.at(HostName, verdict.Unknown(cause.StepOtherUplink, args))
		}
	}
}

// unseenOnHost returns the step for a reply that has left its container and has not appeared on the host, which did show the request.
func unseenOnHost(request, reply *sighting) *overlaydv1.Step {
	d := reply.device
	args := cause.Args{"device": d.Name, "enter": d.place.command("")}
	if request.device == d && request.srcMAC != reply.dstMAC {
		args["wrong"], args["mac"] = reply.dstMAC, request.srcMAC
	}
	return verdict.Unknown(cause.StepReplyUnseen, args)
}

// sentTo reports whether a copy of a packet went to a VTEP.
func (t *Track) sentTo(p *sighting, vtep netip.Addr) bool {
	return slices.ContainsFunc(t.sightings, func(s sighting) bool { return s.out && s.Flow == p.Flow && s.outer.Dst.Addr() == vtep })
}

// maxNesting admits a neighbour request in a tunnel whose own next hop does not answer.
const maxNesting = 2

// follow decides about a leg that ends before its destination has taken the packet.
func (t *Track) follow(f *Fate, l leg, depth int) {
	last := l.last()
	s := t.survey(l)
	switch {
	case slices.ContainsFunc(l, func(s *sighting) bool { return s.loops }):
		f.Located, f.End = true, t.at(s.place.Name, s.drops(cause.StepLoop, cause.Args{"destination": last.Dst.Addr()}))
	case last.leaves() && s.drop == nil:
		t.leave(f, l)
	case s.beyondVeth() != nil:
		step := s.beyondVeth()
		f.Located, f.End = true, t.at(step.Place, step)
	case s.encrypted() && last.role == reply:
		f.End = t.at(HostName, verdict.As(cause.CheckAnswer, s.step(api.OutcomeUnknown, cause.StepIPsec, cause.Args{"reply": true})))
	case s.encrypted():
		hidden := *last
		hidden.packet = s.packet
		t.leave(f, leg{&hidden})
		f.Exit.Datagram.Encrypted = true
		if f.End.Outcome == api.OutcomeUnknown {
			f.End = verdict.Amend(f.End, cause.StepIPsec, nil)
		}
	case last.role == question && last.delivers() && s.cause() == nil:
		t.silent(f, s)
	default:
		t.blame(f, s, depth)
	}
}

// blame ends the fate at a scene.
func (t *Track) blame(f *Fate, s *scene, depth int) {
	if s.via != nil {
		decision := fmt.Sprintf("encapsulates %v for the VTEP %v", s.role, s.flow.Dst.Addr())
		reason := fmt.Sprintf("the FDB of %s has that VTEP for %v", s.via.Name, s.packet.dstMAC)
		f.Path = append(f.Path, t.at(s.via.place.Name, verdict.Passes("tunnel", decision, reason)))
	}
	step := cmp.Or(t.misrouted(s), s.cause())
	if blind := *s; step == nil { // the packet is lost, so its drop may have been missed
		blind.traced = false
		step = blind.cause()
	}
	if cause.HasCheck(step, cause.CheckNeighbor) && s.waits() && depth < maxNesting && t.resolve(f, s, depth) {
		return
	}
	if cause.HasCheck(step, cause.CheckNeighbor, cause.CheckBridge, cause.CheckInterface) {
		step = cmp.Or(t.cutOff(s), step)
	}
	switch {
	case step != nil:
		f.Located = true
	case s.failed != nil:
		f.Located, step = true, s.drops(cause.StepSendFails, nil)
	default:
		f.Failed, step = expectsReply(t.flow), s.step(api.OutcomeUnknown, cause.StepVanishes, cause.Args{"blind": t.observer.blind})
	}
	if s.via != nil && verdict.Is(step, cause.StepHopSilent) {
		step = verdict.Amend(step, cause.StepVTEPSilent, cause.Args{s.via.manager(): true})
		step.Place = cause.PlacePathTo.Named(s.flow.Dst.Addr())
	}
	evidence := s.evidence()
	if s.seen != nil && s.seen.device.Kind != "loopback" {
		evidence = "; it was last seen on " + s.seen.device.Name + evidence
	}
	step.Reason += evidence
	step.Arguments = cause.Of(step).With(cause.Args{"evidence": strings.TrimPrefix(evidence, "; ")}).Args
	if s.drop != nil {
		step.KernelReason = s.drop.Reason
	}
	f.End = t.at(cmp.Or(step.Place, s.place.Name), step)
}

// resolve follows the neighbour request for which a packet waits. It reports false if that shows no more than the scene does.
func (t *Track) resolve(f *Fate, s *scene, depth int) bool {
	hop, out := s.stack.nextHop(), s.stack.route.out
	i := slices.IndexFunc(t.sightings, func(o sighting) bool {
		asksForHop := o.role == question && o.Dst.Addr() == hop
		return asksForHop && o.out && o.device == out && !o.outer.valid()
	})
	if i < 0 {
		return false
	}
	asked := t.sightings[i].Flow
	there, back := t.leg(question, asked), t.leg(answer, asked.reverse())
	if last := there.last(); last == nil || len(back) == 0 && last.leaves() && !last.outer.valid() {
		return false
	}
	if len(back) > 0 {
		there = back
	}
	holds := verdict.Passes(cause.CheckNeighbor, fmt.Sprintf("holds %s, and asks on %s for the MAC address of %v", s.what, out.Name, hop),
		"it has no neighbour entry")
	if s.stack.way != nil {
		holds.Reason += "; " + s.stack.way.String()
	}
	followed := *f
	followed.Path = slices.Concat(f.Path, []*overlaydv1.Step{t.at(s.place.Name, holds)}, t.path(there))
	t.follow(&followed, there, depth+1)
	// Whoever gets a request for another's address is right to ignore it. The sender's route has led it there.
	last := there.last()
	bystander := len(back) == 0 && last.entersStack() && !last.delivers()
	if verdict.Is(followed.End, cause.StepNobodyThere) || bystander && !followed.Located {
		return false
	}
	if verdict.Is(followed.End, cause.StepBridgeNoPort) && verdict.Is(s.cause(), cause.StepDefaultOnLink) {
		return false
	}
	// The destination is on the link, so the route to a silent gateway says more than a request that has left.
	if s.stack.detours() && followed.End.Outcome == api.OutcomeUnknown {
		return false
	}
	*f = followed
	if s.role == reply && !f.End.Reply {
		f.End.Decision += ", so the reply is not sent"
		f.End.Reply = true
	}
	return true
}

// cutOff returns the step for a container that has an address and is not connected, or nil.
func (t *Track) cutOff(s *scene) *overlaydv1.Step {
	a := s.flow.Dst.Addr()
	if s.stack != nil {
		a = s.stack.nextHop()
	}
	owners := t.observer.owners(a)
	if len(owners) != 1 {
		return nil
	}
	d := owners[0]
	if step := s.dead(d); step != nil {
		step.Place = d.place.Name
		if d.Up && d.peer != nil {
			step.Place = d.peer.place.Name
		}
		return step
	}
	if s.bridge == nil || d.peer == nil || d.peer.place != s.place || d.peer.bridge != nil {
		return nil
	}
	return s.drops(cause.StepNotAPort, cause.Args{"device": d.peer.Name, "container": d.place.Name, "bridge": s.bridge.device.Name})
}
