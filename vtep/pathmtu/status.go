package pathmtu

import (
	"fmt"
	"slices"
	"time"
)

// status returns a snapshot of the peer.
func (p *peer) status(now time.Time) PeerStatus {
	s := PeerStatus{Since: p.since, BlackHoles: p.blackHoles, Moves: p.moves, Busy: p.busy(now)}
	if p.chosen == nil { // just added
		s.Peer, s.Remote, s.State, s.LearnedAt = p.address, p.candidates[0].remote, StateNoRoute, p.since
	} else {
		s.Choice, s.LearnedAt, s.Loss = p.choice(), p.chosen.learnedAt(), p.chosen.meter.result
	}
	s.Tests = slices.Clone(p.tests)
	for _, c := range p.candidates {
		s.Heard = latest(s.Heard, c.heard)
		if c.origin != OriginTLS || !c.answered.IsZero() { // there may be no such connection
			s.Candidates = append(s.Candidates, c.status(now))
		}
	}
	return s
}

// learnedAt returns when the path MTU was discovered or last confirmed.
func (c *candidate) learnedAt() time.Time {
	if c.search == nil || c.search.confirmed.IsZero() {
		return c.asked
	}
	return c.search.confirmed
}

func (c *candidate) status(now time.Time) CandidateStatus {
	s := CandidateStatus{
		Remote: c.remote, Origin: c.origin, State: c.state(), Chosen: c == c.peer.chosen, SeenAs: c.seenAs, Path: c.path(),
		Port: c.port,
	}
	if c.relay != nil {
		s.Relay = c.relay.address
	}
	if c.routeErr == nil {
		s.Local, s.Device = c.route.Local, c.route.Device
	}
	if c.search != nil {
		s.RTT, s.Settled = c.search.RTT(), c.search.Settled()
	}
	s.Why, s.Untold = c.why(now), c.lacksICMP(now)
	s.Asked, s.Lost = c.echoes.sum(now)
	return s
}

// why explains why the candidate is not chosen, or describes the problem of the chosen one.
func (c *candidate) why(now time.Time) string {
	chosen := c.peer.chosen
	switch c.state() {
	case StateNoRoute:
		if c.routeErr == nil {
			return "its route is being looked up"
		}
		return c.routeErr.Error()
	case StateUnanswered:
		switch {
		case c.isMistaken(now):
			return "another node answers at this address"
		case c.search.silent == 0:
			return "it has not answered yet"
		case c == chosen && c.claimed > 0 && c.claimed < int(c.path()):
			return fmt.Sprintf("it has never answered a path probe, so overlayd uses the MTU of the route, "+
				"though an ICMP error reported %d", c.claimed)
		case c == chosen:
			return "it has never answered a path probe, so overlayd uses the MTU of the route"
		}
		return "it has never answered a path probe"
	case StateLost:
		if c.isMistaken(now) {
			return "another node answers at this address now"
		}
		return "it no longer answers path probes"
	}
	switch {
	case c == chosen && c.search.TooNarrow():
		return fmt.Sprintf("packets of %d bytes do not get through, and overlayd tries nothing smaller", c.search.min)
	case c == chosen || chosen == nil:
		return ""
	case c == c.peer.challenger:
		return fmt.Sprintf("it is better, and will be used when it has answered %d more probes", c.peer.winsNeeded()-c.peer.wins)
	}
	return c.lost(chosen)
}

// isMistaken reports whether another node recently answered at this address.
func (c *candidate) isMistaken(now time.Time) bool {
	return !c.mistaken.IsZero() && now.Sub(c.mistaken) < mistakenLasts
}

// lost explains why the reachable candidate c was not preferred to chosen.
func (c *candidate) lost(chosen *candidate) string {
	switch {
	case !chosen.usable():
		return "it has only just answered"
	case c.search.TooNarrow() && !chosen.search.TooNarrow():
		return fmt.Sprintf("packets of %d bytes do not get through", c.search.min)
	case c.passesTLS() && !chosen.passesTLS():
		return "it takes a TLS connection, and a path over UDP answers"
	case c.relay != nil && chosen.relay == nil:
		return "it is a relay, and a direct path answers"
	case c.origin == OriginObserved && chosen.origin == OriginStated:
		return "it is only the source of probes, and an advertised address answers"
	case !near(c.search.RTT(), chosen.search.RTT(), false):
		return fmt.Sprintf("slower: round trip %v instead of %v",
			c.search.RTT().Round(10*time.Microsecond), chosen.search.RTT().Round(10*time.Microsecond))
	case chosen.wider(c):
		return fmt.Sprintf("narrower: packets of %d bytes instead of %d", c.path(), chosen.path())
	}
	return "as good, but not preferred"
}
