package pathmtu

import (
	"net/netip"
	"slices"
	"time"
)

const (
	decideWithin = 200 * time.Millisecond // how long the first choice waits for other candidates to answer
	winsNeeded   = 3                      // consecutive probes that a better candidate must answer
	winsApart    = 900 * time.Millisecond // minimum interval between those probes
)

// peer is a remote VTEP and the choice among its addresses.
type peer struct {
	address      netip.Addr
	candidates   []*candidate // configured addresses in order, then observed ones, relays and TLS
	listedAsNode bool         // see Peer.Node
	node         bool         // it is listed so, and the engine is extended

	chosen   *candidate
	since    time.Time
	decided  bool      // the first choice among those that answer has been made
	decideBy time.Time // deadline for that choice; zero = none has answered

	challenger *candidate // better than the chosen one, but not yet for long enough
	wins       int
	seen       uint64 // the challenger's last evaluated round
	wonAt      time.Time

	activity
	quiet     bool      // see quiet.go
	stirredAt time.Time // when it was added, or its path last changed
	keepalive keepalive
	phase     float64 // of its periodic probes; see Search.spread
	liveness  Liveness

	batches      batching
	reassembles  answer    // as of its last acknowledgement
	detoursUntil time.Time // how long it keeps its candidates for relays and TLS
	strays       bool      // a route to it is forbidden, and the TLS connection may take that one
	hasProbed    bool      // one of its probes has arrived
	locating     locating

	moves, blackHoles uint64
	tests             []TestResult // of the last test; nil if it did not answer
	reported          Choice

	next     time.Time // of its next poll
	schedule *schedule // nil while it is polled
	slot     int       // in schedule
}

// answer is what a peer has said.
type answer uint8

const (
	unsaid answer = iota
	saidYes
	saidNo
)

// setCandidates replaces the configured addresses of a peer, and reports whether any is new. vxlanPort is the port of the private
// addresses of a peer behind NAT.
func (p *peer) setCandidates(configured []netip.Addr, vxlanPort uint16, start time.Time) (fresh bool) {
	had := p.candidates
	p.candidates = nil
	add := func(remote netip.Addr) {
		remote = remote.Unmap()
		var port uint16
		if p.behindNAT() && remote != p.address {
			port = vxlanPort
		}
		if !remote.IsValid() || find(p.candidates, remote, port) != nil {
			return
		}
		c := find(had, remote, port)
		if c == nil {
			c, fresh = newCandidate(p, remote, OriginStated, start), true
		}
		c.origin, c.port = OriginStated, port
		p.candidates = append(p.candidates, c)
	}
	if p.behindNAT() {
		add(p.address) // first, because it is the fallback that sends nothing
	}
	for _, remote := range configured {
		add(remote)
	}
	add(p.address)
	for _, c := range had {
		switch {
		case slices.Contains(p.candidates, c):
		case c.origin != OriginStated:
			p.candidates = append(p.candidates, c)
		default:
			p.leave(c)
		}
	}
	p.wake()
	return fresh
}

// find returns the direct candidate with this address and port, or nil.
func find(candidates []*candidate, remote netip.Addr, port uint16) *candidate {
	for _, c := range candidates {
		if c.remote == remote && c.port == port && c.directUDP() {
			return c
		}
	}
	return nil
}

// leave drops the references to a removed candidate.
func (p *peer) leave(c *candidate) {
	c.gone = true
	if p.chosen == c {
		p.chosen = nil
	}
	if p.challenger == c {
		p.challenger = nil
	}
}

// observe adds the unknown source address of a peer's probe as a candidate. It returns false if the limit of observed
// addresses is reached.
func (p *peer) observe(now time.Time, remote netip.Addr) bool {
	observed, old := 0, -1
	for i, c := range p.candidates {
		if c.origin != OriginObserved {
			continue
		}
		observed++
		if c.answered.IsZero() && now.Sub(c.added) >= trialLasts {
			old = i
		}
	}
	if observed >= maxObserved {
		if old < 0 {
			return false
		}
		p.leave(p.candidates[old])
		p.candidates = slices.Delete(p.candidates, old, old+1)
	}
	p.candidates = append(p.candidates, newCandidate(p, remote, OriginObserved, now))
	p.wake()
	return true
}

// age removes observed addresses that are silent, and reports whether there were any.
func (p *peer) age(now time.Time) bool {
	return p.remove(func(c *candidate) bool { return c.aged(now) })
}

// remove removes some candidates, and reports whether there were any.
func (p *peer) remove(selected func(*candidate) bool) bool {
	before := len(p.candidates)
	p.candidates = slices.DeleteFunc(p.candidates, func(c *candidate) bool {
		if !selected(c) {
			return false
		}
		p.leave(c)
		return true
	})
	return len(p.candidates) != before
}

func (p *peer) pace(now time.Time, c *candidate) Pace {
	pace := Pace{Chosen: c == p.chosen, Traffic: p.busy(now), Known: p.decided, Hurry: c == p.challenger, Others: len(p.candidates) - 1}
	// If the peer has one address and has never answered, it is most likely another kind of VTEP, which has no
	// others.
	mayAnswer := pace.Known || pace.Others > 0
	unreachable := p.chosen == nil || !p.chosen.usable()
	pace.Dark = pace.Traffic && mayAnswer && unreachable && c.origin == OriginStated
	pace.Urgent = pace.Traffic && unreachable && !c.directUDP()
	return pace
}

// suspectsQueue reports whether the silence of the chosen path may be an upload that has just filled the queue of a slow line. It is
// not if a later probe has passed on another path.
func (p *peer) suspectsQueue(c *candidate) bool {
	if c != p.chosen {
		return false
	}
	for _, other := range p.candidates {
		if other != c && other.usable() && !other.search.passedAt.Before(c.search.silentSince) {
			return false
		}
	}
	return true
}

// promptOthers probes the other candidates if the chosen one does not answer. It reports whether it probed any.
func (p *peer) promptOthers(now time.Time) bool {
	if p.chosen == nil || p.chosen.search == nil || !p.chosen.search.Doubtful() || len(p.candidates) == 1 {
		return false
	}
	for _, c := range p.candidates {
		if c != p.chosen && c.search != nil {
			c.search.Prompt(now)
		}
	}
	return true
}

// choose chooses among the candidates. If it replaces one that has answered, it returns that one.
func (p *peer) choose(now time.Time) (moved *candidate) {
	if p.chosen == nil {
		p.chosen, p.since = p.fallback(), now
	}
	best := p.best()
	if best != nil && !p.chosen.directUDP() {
		p.decided = true // frames may be on their way already, so a direct path has to win a challenge
	}
	switch {
	case best == nil:
		p.challenger = nil
		if other := p.fallback(); p.chosen.state() == StateNoRoute && other.state() != StateNoRoute {
			if p.decided {
				return p.move(now, other)
			}
			p.chosen, p.since = other, now
		}
	case !p.decided:
		p.chooseFirst(now, best)
	case best == p.chosen:
		p.challenger = nil
	case !p.chosen.usable():
		return p.move(now, best)
	default:
		return p.challenge(now, best)
	}
	return nil
}

// chooseFirst makes the first choice, once all candidates have answered or decideWithin has passed.
func (p *peer) chooseFirst(now time.Time, best *candidate) {
	if p.decideBy.IsZero() {
		p.decideBy = now.Add(decideWithin)
	}
	if !now.Before(p.decideBy) || p.allAnswered() {
		p.decided = true
		if best != p.chosen {
			p.chosen, p.since = best, now
		}
	}
}

// challenge replaces a working address only after another has been the best for winsNeeded samples, so that the choice does not flap.
// It returns the replaced candidate, or nil.
func (p *peer) challenge(now time.Time, best *candidate) (moved *candidate) {
	switch {
	case best != p.challenger:
		p.challenger, p.wins, p.seen, p.wonAt = best, 0, best.search.sampled, now
	case best.search.silent > 0:
		p.wins = 0
	case best.search.sampled > p.seen:
		p.seen = best.search.sampled
		if now.Sub(p.wonAt) >= winsApart {
			p.wins, p.wonAt = p.wins+1, now
		}
		if p.wins >= p.winsNeeded() {
			return p.move(now, best)
		}
	}
	return nil
}

// winsNeeded returns how many probes the challenger has to answer. One is enough to leave a relay or TLS for a path that has never
// failed: by then the peer has probed that path too, and accepts frames from it.
func (p *peer) winsNeeded() int {
	if !p.chosen.directUDP() && p.challenger.directUDP() && !p.challenger.wasChosen {
		return 1
	}
	return winsNeeded
}

func (p *peer) move(now time.Time, to *candidate) (from *candidate) {
	from = p.chosen
	p.chosen, p.since, p.challenger = to, now, nil
	to.zero, from.meter.need = zeroChecksum{}, 0
	from.wasChosen = !from.answered.IsZero()
	p.moves++
	return from
}

// fallback returns the candidate to use while none answers: the first configured address or relay with a route. The private address
// of a peer behind NAT gets no frames before it has answered.
func (p *peer) fallback() *candidate {
	for _, c := range p.candidates {
		if c.state() != StateNoRoute && c.origin != OriginObserved && c.origin != OriginTLS && c.port == 0 {
			return c
		}
	}
	return p.candidates[0]
}

func (p *peer) allAnswered() bool {
	return !slices.ContainsFunc(p.candidates, func(c *candidate) bool {
		return c.origin != OriginTLS && c.state() != StateNoRoute && !(c.usable() && c.search.Settled())
	})
}

// RTT differences up to these values are ignored. The chosen candidate has a larger margin, which prevents flapping.
const (
	equalRTT       = time.Millisecond
	equalRTTChosen = 3 * time.Millisecond / 2
)

func near(rtt, least time.Duration, chosen bool) bool {
	if chosen {
		return rtt-least <= max(equalRTTChosen, least*3/8)
	}
	return rtt-least <= max(equalRTT, least/4)
}

// best returns the best reachable candidate, or nil. It compares the grade, then the approximate RTT, then the path
// MTU, then the order.
func (p *peer) best() *candidate {
	grade, least := -1, time.Duration(0)
	for _, c := range p.candidates {
		if !c.usable() {
			continue
		}
		if g := c.grade(); grade < 0 || g < grade {
			grade, least = g, c.search.RTT()
		} else if g == grade {
			least = min(least, c.search.RTT())
		}
	}
	var best *candidate
	for _, c := range p.candidates {
		eligible := c.usable() && c.grade() == grade && near(c.search.RTT(), least, c == p.chosen)
		if eligible && (best == nil || c.wider(best)) {
			best = c
		}
	}
	return best
}

// wider reports whether both path MTUs are settled and c has the larger one.
func (c *candidate) wider(than *candidate) bool {
	return c.search.Settled() && than.search.Settled() && c.path() > than.path()
}

// choice returns the peer's current Choice.
func (p *peer) choice() Choice {
	c := p.chosen
	choice := Choice{
		Peer: p.address, Remote: c.remote, Local: c.route.Local, Device: c.route.Device, Underlay: c.route.MTU,
		Path: c.path(), State: c.state(), ZeroChecksum: c.zero.passes, DeadPorts: c.meter.dead,
		Batches: p.batches.here && p.batches.there && c.usable(),
		Port:    c.toPort, Splits: p.splits(), TLS: c.tlsNode.IsValid(),
	}
	if c.relay != nil {
		choice.Relay = c.relay.address
	}
	if c.search != nil {
		choice.Settled, choice.Learned = c.search.Settled(), c.search.Learned()
	}
	for _, c := range p.candidates {
		switch {
		case !c.accepted():
		case c.port != 0:
			choice.AcceptPorts = append(choice.AcceptPorts, netip.AddrPortFrom(c.remote, c.port))
		default:
			choice.Accept = append(choice.Accept, c.remote)
		}
	}
	return choice
}

// splits reports whether datagrams to the peer may be split. A node gets the benefit of the doubt until its first probes have timed
// out, because an MTU that dips below 1280 costs the containers their IPv6 addresses.
func (p *peer) splits() bool {
	c := p.chosen
	switch {
	case !p.node:
		return false
	case !c.plain(): // older releases have no such paths
		return true
	case p.reassembles != unsaid:
		return p.reassembles == saidYes
	}
	return c.search == nil || !c.search.Settled()
}

func (c *Choice) equal(o *Choice) bool {
	return c.Peer == o.Peer &&
		c.Remote == o.Remote &&
		c.Local == o.Local &&
		c.Device == o.Device &&
		c.Underlay == o.Underlay &&
		c.Path == o.Path &&
		c.Settled == o.Settled &&
		c.Learned == o.Learned &&
		c.State == o.State &&
		c.ZeroChecksum == o.ZeroChecksum &&
		c.DeadPorts == o.DeadPorts &&
		c.Batches == o.Batches &&
		c.Port == o.Port &&
		c.Relay == o.Relay &&
		c.Splits == o.Splits &&
		c.TLS == o.TLS &&
		slices.Equal(c.AcceptPorts, o.AcceptPorts) &&
		slices.Equal(c.Accept, o.Accept)
}

// due returns when to poll the peer next.
func (p *peer) due(now time.Time) time.Time {
	next := now.Add(time.Hour)
	if !p.decided && !p.decideBy.IsZero() {
		next = p.decideBy
	}
	if p.busy(now) {
		next = earlier(next, p.trafficAt.Add(trafficLasts))
	}
	for _, c := range p.candidates {
		if c.origin == OriginObserved {
			next = earlier(next, now.Add(observedLasts/4))
		}
		if c.search != nil && c.routeErr == nil {
			next = earlier(next, latest(c.search.Next(), c.notBefore))
		}
	}
	return next
}
