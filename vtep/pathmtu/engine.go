package pathmtu

import (
	"container/heap"
	"errors"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

const (
	routeRetry   = 5 * time.Second
	hintInterval = time.Second
)

// engine is the prober without its goroutine, its queue and its callbacks. Messages and the time go in, and messages
// and results come out. It belongs to one goroutine.
type engine struct {
	log    *slog.Logger
	random func() uint64

	host    *localHost
	peers   *directory
	hubs    hubSet
	watched map[netip.Addr]bool // see Prober.Watch

	budget      budget
	schedule    schedule
	routes      routeLookups
	nextTraffic time.Time
	inUse       atomic.Bool // see Prober.InUse

	flights flights
	acks    bucket
	sweeper sweeper
	tester  tester

	out      outbox
	news     news
	counters Counters

	due    []*peer // scratch
	probes []Probe // scratch
}

func newEngine(log *slog.Logger, random func() uint64) *engine {
	e := &engine{log: log, random: random, host: new(localHost), peers: newDirectory()}
	e.budget.phase = fraction(random())
	e.flights.byNonce = make(map[uint64]flight)
	e.out = outbox{host: e.host, counters: &e.counters}
	e.sweeper = sweeper{random: random, host: e.host, budget: &e.budget, out: &e.out}
	e.tester = tester{random: random, peers: e.peers, budget: &e.budget, sweeper: &e.sweeper, out: &e.out}
	return e
}

// routeLookups says when to search the candidates for those that need a route lookup.
type routeLookups struct {
	wanted bool
	next   time.Time
}

// ask requests a lookup for a candidate.
func (r *routeLookups) ask(c *candidate) { c.askRoute, r.wanted = true, true }

// begin reports whether a search is due, and schedules the next one if so.
func (r *routeLookups) begin(now time.Time) bool {
	if !r.wanted && now.Before(r.next) {
		return false
	}
	r.wanted, r.next = false, now.Add(routeRetry)
	return true
}

// fraction maps a random number to the interval from 0 to 1.
func fraction(random uint64) float64 { return float64(uint32(random)) / (1 << 32) }

// setPeers replaces the peers.
func (e *engine) setPeers(now time.Time, configured []Peer) {
	byName := make(map[netip.Addr]*peer, len(configured))
	for _, s := range configured {
		address := s.Address.Unmap()
		if !address.IsValid() || byName[address] != nil {
			continue
		}
		p := e.peers.byName[address]
		isNew := p == nil
		if isNew {
			p = &peer{address: address, since: now, stirredAt: now, batches: batching{here: e.host.batches}, phase: fraction(e.random())}
			heap.Push(&e.schedule, p)
		}
		p.listedAsNode, p.node = s.Node, s.Node && e.host.extended()
		if p.setCandidates(s.Candidates, e.host.vxlanPort, e.budget.newPeers.next(now)) {
			e.budget.newPeers.take(now)
		}
		if isNew {
			p.recall(now, s.Outside)
		}
		byName[address] = p
	}
	for _, p := range e.peers.replace(byName) {
		for _, c := range p.candidates {
			c.gone = true
		}
		heap.Remove(&e.schedule, p.slot)
	}
	e.budget.peers = len(e.peers.order)
	e.index()
}

// index follows a change of the candidates.
func (e *engine) index() {
	e.routes.wanted = true
	e.peers.index()
}

// setKeys replaces the keys and this node's address. It reprobes unreachable peers, which may accept the new keys.
func (e *engine) setKeys(now time.Time, keys probe.Keys, self netip.Addr) {
	wasBehindNAT := e.host.behindNAT()
	e.host.keys, e.host.self = keys, self
	if e.host.behindNAT() != wasBehindNAT {
		e.routesChanged()
	}
	for _, p := range e.peers.order {
		if node := p.listedAsNode && e.host.extended(); node != p.node {
			p.node = node
			p.wake()
		}
		for _, c := range p.candidates {
			c.prompt(now, 0)
		}
	}
}

// routesChanged schedules a route lookup for every candidate.
func (e *engine) routesChanged() {
	for _, p := range e.peers.order {
		for _, c := range p.candidates {
			c.routeChanged = true
			e.routes.ask(c)
		}
		p.wake()
	}
}

// poll does what is due, and returns when to call it again.
func (e *engine) poll(now time.Time) time.Time {
	e.counters.ProbesLost += e.flights.expire(now)
	next := now.Add(time.Hour)
	if len(e.peers.order) > 0 || e.flights.pending() || e.inUse.Load() {
		next = e.nextTraffic
	}
	e.due = e.schedule.takeDue(now, e.due[:0])
	for _, p := range e.due {
		e.pollPeer(now, p)
		heap.Push(&e.schedule, p)
	}
	if e.hubs.pathChanged {
		e.hubs.pathChanged = false
		e.followHubs(now)
	}
	if len(e.schedule) > 0 {
		next = earlier(next, e.schedule[0].next)
	}
	if at := e.tester.poll(now); !at.IsZero() {
		next = earlier(next, at)
	}
	return next
}

func (e *engine) pollPeer(now time.Time, p *peer) {
	if !e.keepsMappings(p) && p.age(now) {
		e.index()
	}
	// Repeat, because a new or doubtful choice makes further probes due.
	var again time.Time
	for range 3 {
		again = e.updateDetours(now, p)
		for _, c := range p.candidates {
			if c.search != nil && !now.Before(c.notBefore) {
				e.pollCandidate(now, c)
			}
		}
		moved := p.choose(now)
		if moved != nil {
			e.noteMove(p, moved)
		}
		lacksDetours := e.hubs.exist() && !now.Before(p.detoursUntil) && e.host.needsHub(p)
		if moved == nil && !p.promptOthers(now) && !lacksDetours {
			break
		}
	}
	if p.quiet && p.chosen.search != nil {
		p.keepalive.note(now, p.chosen.search.silent)
	}
	e.hubs.promptRelays(now, p)
	again = earlier(again, e.pollLocate(now, p))
	again = earlier(again, earlier(e.pollZero(now, p.chosen), p.chosen.meter.poll(&e.sweeper, now, p.chosen)))
	if choice := p.choice(); !choice.equal(&p.reported) {
		e.hubs.pathChanged = e.hubs.pathChanged || e.hubs.has(p)
		if !sameWay(&choice, &p.reported) {
			p.stir(now)
		}
		p.reported = choice
		e.news.changes = append(e.news.changes, choice)
	}
	if liveness := e.livenessOf(now, p); liveness != p.liveness {
		p.liveness, e.news.liveness = liveness, true
	}
	p.next = earlier(p.due(now), again)
}

// noteMove counts and logs that a peer has left a candidate.
func (e *engine) noteMove(p *peer, from *candidate) {
	e.counters.Moves++
	c := p.chosen
	switch {
	case c.origin == OriginTLS:
		e.log.Info("a TLS connection carries the traffic to a peer", "peer", p.address, "reason", e.host.whyTLS(p))
	case c.relay != nil:
		e.log.Info("a relay carries the traffic to a peer",
			"peer", p.address, "relay", c.relay.address, "reason", e.host.whyChosen(p), "path_mtu", int(c.path()))
	case from.origin == OriginTLS && c.usable():
		e.log.Info("the traffic to a peer moved from a TLS connection to UDP", "peer", p.address, "address", c.remote)
	case from.relay != nil && c.usable():
		e.log.Info("the traffic to a peer moved from a relay to a direct path",
			"peer", p.address, "address", c.remote, "path_mtu", int(c.path()))
	default:
		e.log.Info("changed the address of a peer",
			"peer", p.address, "address", c.remote, "before", from.remote, "path_mtu", int(c.path()))
	}
}

func (e *engine) pollCandidate(now time.Time, c *candidate) {
	s := c.search
	s.fewPeers, s.spread = e.budget.few(), c.peer.phase
	s.frugal = !s.fewPeers || !c.directUDP() // all detours start together, and often because the line is full
	if s.fewPeers {
		s.spread = e.budget.phase // one wake-up serves all peers
	}
	pace := c.peer.pace(now, c)
	pace.Watched, pace.Stretch = e.watchesClosely(now, c.peer), e.budget.stretch(now, c.peer)
	pace.quiet = e.quietPaceOf(now, c)
	s.patient = e.host.crossesNAT(c.peer) && c.peer.suspectsQueue(c)
	if c.directUDP() && e.showsItself(c.peer) {
		pace.Watched, pace.Urgent = true, c.peer.direct() == nil
	}
	s.SetPace(pace)
	was, wasDoubtful := s.State(), s.Doubtful()
	e.probes = s.Poll(now, e.probes[:0])
	if !wasDoubtful && s.Doubtful() && c == c.peer.chosen && e.hubs.has(c.peer) {
		e.doubtRelay(now, c.peer)
	}
	if n := s.blackHoles - c.blackHoles; n > 0 {
		c.blackHoles += n
		c.peer.blackHoles += n
		e.counters.BlackHoles += n
		e.log.Warn("the path to a peer carries less than before", "peer", c.peer.address, "address", c.remote, "path_mtu", int(s.Path()))
	}
	if is := s.State(); is != was && (was == StateLost || is == StateLost) {
		e.log.Info("an address of a peer started or stopped answering path probes",
			"peer", c.peer.address, "address", c.remote, "state", is)
		if is == StateLost {
			e.routes.ask(c)
			c.peer.forgetBatches(c)
		}
	}
	for _, p := range e.probes {
		e.sendProbe(c, p, false)
	}
}

func (e *engine) sendProbe(c *candidate, p Probe, zero bool) {
	nonce := e.random()
	if !e.flights.add(nonce, flight{candidate: c, search: c.search, probe: p, countsAsLoss: !zero && c.passes(p.Size), zero: zero}) {
		return // a nonce collision counts as a lost probe
	}
	e.counters.ProbesSent++
	e.out.emit(outgoing{
		hop: c.hop(), length: p.Size - headersLen(c.remote), zero: zero,
		message: probe.Message{
			Type: probe.Probe, Size: p.Size, Nonce: nonce, Batches: e.host.batches, Reassembles: e.host.extended(), TLS: c.relay != nil,
		},
	})
}

// sendControl sends a train request or rekey message, if its destination is a peer. For a peer that is reached through NAT or a
// relay, the destination is the address that identifies it.
func (e *engine) sendControl(o outgoing) {
	known := e.peers.byRemote[o.remote]
	if len(known) == 0 {
		return
	}
	if c := known[0].peer.chosen; c != nil && (!c.plain() || !o.local.IsValid()) {
		if c.state() == StateNoRoute {
			return
		}
		o.hop = c.hop()
	}
	e.out.emit(o)
}

// failed handles an error of Config.Send. A test packet then counts as lost.
func (e *engine) failed(now time.Time, o *outgoing, err error) {
	e.counters.BytesSent -= uint64(headersLen(o.remote) + o.length)
	switch o.message.Type {
	case probe.Ack, probe.Answer:
		e.counters.AcksSent--
	case probe.Probe:
		e.counters.ProbesSent--
		f, out := e.flights.find(o.message.Nonce)
		e.flights.remove(o.message.Nonce)
		switch {
		case errors.Is(err, ErrNoConnection): // the node is down, or has an older release
			return
		case !out || !f.current():
		case errors.Is(err, ErrTooLarge):
			f.search.TooLarge(now, f.probe)
			f.candidate.peer.wake()
			return
		default:
			e.routes.ask(f.candidate)
		}
	}
	e.counters.SendErrors++
}

func latest(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
