package trace

import (
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/header"
)

// The functions in this file recognise a packet whose addresses have changed.

// fromClient reports whether a packet comes from the test socket. NAT in the client's namespace changes it before any device has it.
func (t *Track) fromClient(s *sighting) bool {
	leavesOrigin := t.origin != nil && s.out && s.device.place == t.origin
	return leavesOrigin && len(t.forms) == 0 && s.Protocol == t.flow.Protocol && s.Src.Port() == t.flow.Src.Port()
}

// toClient reports whether a datagram or an echo reply goes to the client's port, from whatever address. TCP has its token for that.
func (t *Track) toClient(s *sighting) bool {
	mayAnswer := s.Protocol == header.ProtoUDP && !s.query || s.Protocol == header.ProtoICMP && s.kind == answering
	return mayAnswer && slices.ContainsFunc(t.forms, func(f Flow) bool { return f.Protocol == s.Protocol && f.Src == s.Dst })
}

// isResent reports whether a packet is the first copy of the test query that a proxy or a DNS forwarder sends on.
func (t *Track) isResent(s *sighting) bool {
	if !s.query || !s.out || t.hasResent(s.device.place) {
		return false
	}
	last := t.requests().last()
	return last.delivers() && last.query && last.device.place == s.device.place && last.Dst != s.Dst
}

// hasResent reports whether a proxy in a place has sent the request on.
func (t *Track) hasResent(p *Place) bool {
	return slices.ContainsFunc(t.sightings, func(s sighting) bool { return s.resent && s.device.place == p })
}

// first returns the first sighting that matches, or nil.
func (l leg) first(match func(*sighting) bool) *sighting {
	i := slices.IndexFunc(l, match)
	if i < 0 {
		return nil
	}
	return l[i]
}

// direct returns the part of a leg before the first proxy.
func (l leg) direct() leg {
	i := slices.IndexFunc(l, func(s *sighting) bool { return s.resent })
	if i < 0 {
		return l
	}
	return l[:i]
}

// wrongSource returns the step for a reply that goes to the client from another address than it has asked, or nil.
func (t *Track) wrongSource(there, back leg) *overlaydv1.Step {
	if len(there) == 0 || len(back) == 0 {
		return nil
	}
	sent, got := there[0], back.last()
	if got.Dst != sent.Src || got.Src == sent.Dst || got.Src == t.flow.Dst {
		return nil
	}
	id, place := cause.StepReplySource, got.device.place
	translated := there.first(func(s *sighting) bool { return s.Dst == got.Src })
	sender := back.first(func(s *sighting) bool { return s.Flow == got.Flow }).device.place
	hasBoth := sender.owner(got.Src.Addr()) != nil && sender.owner(sent.Dst.Addr()) != nil
	switch {
	case translated != nil:
		id, place = cause.StepReplyBypassesNAT, translated.device.place
	case hasBoth && got.Protocol == header.ProtoUDP && got.Src.Port() == sent.Dst.Port():
		id, place = cause.StepReplyFromWildcard, sender
	}
	s := verdict.Drops(id, cause.Args{
		"asked": sent.endpoint(sent.Dst), "address": sent.Dst.Addr(), "source": got.endpoint(got.Src), "host": place.isHost(),
	})
	return t.at(place.Name, verdict.OfReply(s))
}

// handover returns the request as it leaves the first container that translates or forwards it, or nil.
func (t *Track) handover(there leg) *Handover {
	entered := map[*Place]bool{}
	for _, s := range there {
		p := s.device.place
		if !s.out {
			entered[p] = true
			continue
		}
		changed := entered[p] || s.Dst != t.flow.Dst
		if changed && !p.isHost() && s.device.Kind != "loopback" {
			return &Handover{Place: p.Name, Device: s.device.Name, Flow: s.Flow}
		}
	}
	return nil
}

// Handover is a request that a container translates or forwards.
type Handover struct {
	Place, Device string // where it leaves that container
	Flow          Flow   // as it leaves
}
