package trace

import (
	"cmp"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/controlplane/api"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

func exitOf(s *sighting) *Exit {
	e := &Exit{Flow: s.Flow, Tunneled: s.outer.valid() || !s.device.ethernet}
	if s.outer.Protocol == header.ProtoUDP {
		e.Datagram = &Datagram{From: s.outer.Src.Addr(), To: s.outer.Dst, VNI: s.vni, SrcMAC: s.srcMAC, DstMAC: s.dstMAC}
		if s.role == question {
			e.Datagram.Asker, e.Datagram.Target = s.Src.Addr(), s.Dst.Addr()
		}
	}
	return e
}

// leave ends the fate where a packet leaves the watched places.
func (t *Track) leave(f *Fate, l leg) {
	last := l.last()
	d, sent := last.device, last.handled()
	f.Exit = exitOf(last)
	f.Exit.NoTrack = t.noTrack(l)
	id, place := cause.StepLeftHost, cause.PlacePathTo.Named(sent.Dst.Addr())
	staysHere := d.Kind == "tuntap" || !d.place.isHost() || strings.HasPrefix(d.Name, ruleset.DevicePrefix)
	if staysHere && !last.outer.valid() {
		f.Exit, id, place = nil, cause.StepLeftSight, d.place.Name
	}
	awaited := expectsReply(t.flow) || last.role == question
	args := cause.Args{
		"source": sent.Src.Addr(), "destination": sent.Dst.Addr(), "device": d.Name, "enter": d.place.command(""),
		"route": l.way(), "failed": awaited,
	}
	if last.role == question {
		args["target"] = last.Dst.Addr()
	}
	refused, missed := t.leg(refusal, Flow{}), t.missed(last)
	switch {
	case last.role == reply:
		t.divert(f, l)
	case missed:
		f.Exit, f.Located, f.End = nil, true, t.at(d.place.Name, t.diverted(l))
	case len(refused) > 0:
		f.End = t.remote(refused[0], verdict.Drops(cause.StepRemoteReset, cause.Args{
			"port": last.Dst.Port(), "destination": last.Dst.Addr(),
		}))
	case t.reported(f, last):
	case last.role == answer:
		args["what"] = "the answer"
		f.End = t.at(place, verdict.Unknown(cause.StepReplyLeft, args))
	case !awaited && f.Exit != nil:
		f.End = t.at(place, verdict.Unknown(cause.StepDatagramLeft, args))
	default:
		f.End = t.at(place, verdict.Unknown(id, args))
		f.Failed, f.End.Reply = awaited, awaited
	}
}

// noTrack returns the rule that exempts a request from conntrack in the last place that forwards it, or nil.
func (t *Track) noTrack(l leg) (rule *firewall.Rule) {
	last := l.last()
	in := l.entry(last.device.place)
	unchanged := last.Flow == t.flow && !last.outer.valid()
	if in == nil || !unchanged {
		return nil
	}
	s := t.newScene(in.place, request, last.packet)
	p := s.filtered()
	p.In = in.Name
	s.place.in(func() {
		if rules, err := firewall.ReadLive(firewall.Filtering); err == nil { // they only add a reason
			rule = rules.Through(p, firewall.Prerouting).NoTrack
		}
	})
	return rule
}

// missed reports whether a request leaves the host, although a container there has its destination.
func (t *Track) missed(last *sighting) bool {
	routed := last.role == request && !last.outer.valid() && last.device.bridge == nil
	return routed && t.observer.behind(last.device.place, last.Dst.Addr()) != nil
}

// entry returns the device by which a packet enters the IP stack of a place. It returns nil if it starts there, or is in a tunnel.
func (l leg) entry(p *Place) *device {
	s := l.first(func(s *sighting) bool { return !s.out && s.device.place == p })
	if s == nil || s.outer.valid() {
		return nil
	}
	return cmp.Or(s.device.bridge, s.device)
}

// way returns the route by which a packet leaves its last place, or nil.
func (l leg) way() (w *RouteChoice) {
	d := l.last().device
	d.place.in(func() { w = routeBy(l.last().handled(), l.entry(d.place), d) })
	return w
}

// diverted returns the step for a leg whose last device is the wrong one.
func (t *Track) diverted(l leg) *overlaydv1.Step {
	last := l.last()
	return t.wrongRoute(last.device.place, last.role, cmp.Or(l.way(), &RouteChoice{To: last.Dst.Addr(), Device: last.device.Name}))
}

// divert ends the fate at a reply that leaves the watched places, though its client is here.
func (t *Track) divert(f *Fate, back leg) {
	last := back.last()
	d := last.device
	came := t.requests().entry(d.place)
	f.Exit = nil
	if came == d && !d.place.isHost() { // it goes back the right way
		s := t.newScene(d.place, reply, last.packet)
		f.End = t.at(d.place.Name, s.step(api.OutcomeUnknown, cause.StepLeftSight, cause.Args{"device": d.Name, "failed": true}))
		return
	}
	f.Located, f.End = d.place.isHost(), t.at(d.place.Name, t.diverted(back))
	f.Diverted = came != nil && came != cmp.Or(d.bridge, d) && back.entry(d.place) != nil && !last.outer.valid()
}

// remote places a step at the sender of a packet from elsewhere.
func (t *Track) remote(from *sighting, s *overlaydv1.Step) *overlaydv1.Step {
	s.Node, s.Place, s.Observed = from.handled().Src.Addr().String(), "that host", true
	if from.outer.valid() {
		s.Place = "address " + from.Src.Addr().String()
	}
	return s
}

// reported ends the fate with an ICMP error that came from elsewhere about a packet, if there is one.
func (t *Track) reported(f *Fate, sent *sighting) bool {
	i := slices.IndexFunc(t.sightings, func(s sighting) bool {
		if s.role != report || s.out || s.complaint == rawip.TooBig {
			return false
		}
		return s.quoted.Flow == sent.Flow || sent.outer.valid() && s.quoted.handled() == sent.outer
	})
	if i < 0 {
		return false
	}
	e := &t.sightings[i]
	about, complaint := e.quoted.handled(), e.complaint
	args := cause.Args{
		"what": sent.role, "error": complaint, "prohibited": complaint == rawip.Prohibited,
		"sender": e.Src.Addr(), "destination": about.Dst.Addr(), "port": about.Dst.Port(),
	}
	tunnel := sent.outer.valid() && about == sent.outer
	if tunnel {
		args["vtep"] = about.Dst
	}
	closed := complaint == rawip.NoPort && about.Protocol == header.ProtoUDP && e.Src.Addr() == about.Dst.Addr()
	id := cause.StepICMPError
	switch {
	case closed && tunnel:
		id = cause.StepVXLANRefused
	case closed:
		id = cause.StepICMPClosed
	case complaint == rawip.NoPort, complaint == rawip.Prohibited:
		id = cause.StepICMPRejected
	case complaint == rawip.Expired:
		id = cause.StepICMPExpired
	case complaint == rawip.Incomplete:
		id = cause.StepICMPIncomplete
	}
	f.End = t.remote(e, verdict.Drops(id, args))
	f.End.Reply = sent.role == reply
	return true
}
