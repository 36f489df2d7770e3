package pathmtu

import (
	"cmp"
	"container/heap"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

const (
	outstandingFor  = 4 * time.Second // later acknowledgements are ignored
	trafficInterval = 500 * time.Millisecond
	trafficLasts    = 3 * time.Second // a peer is idle after this time without traffic
	routeRetry      = 5 * time.Second
	hintInterval    = time.Second
)

// engine is the prober without its goroutine, its queue and its callbacks. Messages and the time go in, and messages
// and results come out. It belongs to one goroutine.
type engine struct {
	log    *slog.Logger
	random func() uint64

	tryZero   bool // probe IPv6 paths without a checksum, too
	batches   bool // the last result of Config.Batches
	symmetric bool // Config.SendSymmetric is set
	vxlanPort uint16
	ports     int // source ports; 0 = loss is not measured

	keys probe.Keys
	self netip.Addr

	peers    map[netip.Addr]*peer
	order    []*peer                             // by address
	byRemote map[netip.Addr][]*candidate         // the direct candidates without a port
	byPort   map[netip.AddrPort][]*candidate     // those with one
	remotes  atomic.Pointer[map[netip.Addr]bool] // the addresses of peers that are not on trial, for any goroutine
	flights  map[uint64]flight
	oldest   []expiry // of flights, in the order in which they were sent
	acks     bucket

	wantedHubs     []Hub
	hubs, relays   []*peer // the peers among wantedHubs, and those of them that relay
	isHub          bool
	relaysPrompted time.Time
	hubsChanged    bool // the path to a hub has changed during this poll

	budget   budget
	schedule schedule
	phase    float64             // of this host's periodic probes; see Search.spread
	watched  map[netip.Addr]bool // see Prober.Watch

	due           []*peer // scratch
	nextTraffic   time.Time
	askRoutes     bool // a candidate needs a route lookup
	nextRoutes    time.Time
	probes        []Probe         // scratch
	out           []outgoing      // to be sent
	changes       []Choice        // pending calls of Config.Changed
	trainRequests []probe.Message // pending calls of Config.Invited
	rekeyed       []uint64        // nonces for Config.Rekeyed and Config.Replayed
	keyless       []netip.Addr    // pending calls of Config.Keyless
	livenessNews  bool            // the Liveness of a peer has changed
	counters      Counters
	test          *test     // the running test, or nil
	retest        time.Time // time of the next automatic test; zero = never
}

// flight is a probe that is not yet acknowledged.
type flight struct {
	candidate    *candidate
	search       *Search
	probe        Probe
	countsAsLoss bool // counts towards the loss statistics
	zero         bool // it has no checksum, and is not part of the search
}

type expiry struct {
	nonce uint64
	at    time.Time
}

// outgoing is a queued message.
type outgoing struct {
	hop
	message probe.Message
	length  int  // of the UDP payload
	zero    bool // without a checksum
	source  *int // index of its source port; nil = any working port
}

func newEngine(log *slog.Logger, random func() uint64) *engine {
	return &engine{
		log: log, random: random, peers: make(map[netip.Addr]*peer), byRemote: make(map[netip.Addr][]*candidate),
		byPort: make(map[netip.AddrPort][]*candidate), flights: make(map[uint64]flight), phase: fraction(random()),
	}
}

// fraction maps a random number to the interval from 0 to 1.
func fraction(random uint64) float64 { return float64(uint32(random)) / (1 << 32) }

// setPeers replaces the peers.
func (e *engine) setPeers(now time.Time, configured []Peer) {
	had := e.peers
	e.peers, e.order = make(map[netip.Addr]*peer, len(configured)), e.order[:0]
	for _, s := range configured {
		address := s.Address.Unmap()
		if !address.IsValid() || e.peers[address] != nil {
			continue
		}
		p := had[address]
		if p == nil {
			p = &peer{address: address, since: now, batches: batching{here: e.batches}, phase: fraction(e.random())}
			heap.Push(&e.schedule, p)
		}
		p.listedAsNode, p.node = s.Node, s.Node && e.extended()
		if p.setCandidates(s.Candidates, e.vxlanPort, e.budget.newPeers.next(now)) {
			e.budget.newPeers.take(now)
		}
		delete(had, address)
		e.peers[address] = p
		e.order = append(e.order, p)
	}
	for _, p := range had {
		for _, c := range p.candidates {
			c.gone = true
		}
		heap.Remove(&e.schedule, p.slot)
	}
	e.budget.peers = len(e.order)
	slices.SortFunc(e.order, func(a, b *peer) int { return a.address.Compare(b.address) })
	e.index()
}

// index rebuilds the address index after candidates have changed.
func (e *engine) index() {
	e.askRoutes = true
	clear(e.byRemote)
	clear(e.byPort)
	for _, p := range e.order {
		for _, c := range p.candidates {
			switch at := netip.AddrPortFrom(c.remote, c.port); {
			case c.relay != nil:
			case c.port != 0:
				e.byPort[at] = append(e.byPort[at], c)
			default:
				e.byRemote[c.remote] = append(e.byRemote[c.remote], c)
			}
		}
	}
	remotes := make(map[netip.Addr]bool, len(e.byRemote))
	for a, known := range e.byRemote {
		if !onTrial(known) {
			remotes[a] = true
		}
	}
	for at, known := range e.byPort {
		if !onTrial(known) {
			remotes[at.Addr()] = true
		}
	}
	e.remotes.Store(&remotes)
}

// extended reports whether this host splits and reassembles datagrams, and uses paths through NAT and relays.
func (e *engine) extended() bool { return e.symmetric && !e.keys.Public() }

// setKeys replaces the keys and this node's address. It reprobes unreachable peers, which may accept the new keys.
func (e *engine) setKeys(now time.Time, keys probe.Keys, self netip.Addr) {
	wasBehindNAT := e.behindNAT()
	e.keys, e.self = keys, self
	if e.behindNAT() != wasBehindNAT {
		e.routesChanged()
	}
	for _, p := range e.order {
		if node := p.listedAsNode && e.extended(); node != p.node {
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
	for _, p := range e.order {
		for _, c := range p.candidates {
			c.askRoute, c.routeChanged = true, true
			e.askRoutes = true
		}
		p.wake()
	}
}

// setTraffic records the total number of datagrams sent to a peer.
func (e *engine) setTraffic(now time.Time, p *peer, count uint64) {
	if count == p.traffic {
		return
	}
	wasBusy, wasHeavy := p.busy(now), p.heavy(now)
	if count >= p.traffic+heavyTraffic {
		p.heavyAt = now
	}
	p.traffic, p.trafficAt = count, now
	if !wasBusy && !e.budget.few() {
		start := e.budget.busyPeers.take(now)
		for _, c := range p.candidates {
			c.notBefore = start
		}
	}
	if !wasBusy || p.heavy(now) != wasHeavy {
		p.wake()
	}
}

// countTraffic updates the budget after the traffic of all peers was read.
func (e *engine) countTraffic(now time.Time) {
	e.budget.light = 0
	for _, p := range e.order {
		if p.busy(now) && !p.heavy(now) {
			e.budget.light++
		}
	}
}

// poll does what is due, and returns when to call it again.
func (e *engine) poll(now time.Time) time.Time {
	e.expire(now)
	next := now.Add(time.Hour)
	if len(e.order)+len(e.oldest) > 0 {
		next = e.nextTraffic
	}
	e.due = e.schedule.takeDue(now, e.due[:0])
	for _, p := range e.due {
		e.pollPeer(now, p)
		heap.Push(&e.schedule, p)
	}
	if e.hubsChanged {
		e.hubsChanged = false
		e.followHubs()
	}
	if len(e.schedule) > 0 {
		next = earlier(next, e.schedule[0].next)
	}
	if at := e.pollTest(now); !at.IsZero() {
		next = earlier(next, at)
	}
	return next
}

func (e *engine) pollPeer(now time.Time, p *peer) {
	if p.age(now) {
		e.index()
	}
	// Repeat, because a new or doubtful choice makes further probes due.
	var again time.Time
	for range 3 {
		again = e.updateRelays(now, p)
		for _, c := range p.candidates {
			if c.search != nil && !now.Before(c.notBefore) {
				e.pollCandidate(now, c)
			}
		}
		moved := p.choose(now)
		if moved != nil {
			e.noteMove(p, moved)
		}
		lacksRelays := len(e.relays) > 0 && !now.Before(p.relaysUntil) && e.needsHub(p)
		if moved == nil && !p.promptOthers(now) && !lacksRelays {
			break
		}
	}
	e.promptRelays(now, p)
	again = earlier(again, e.pollLocate(now, p))
	again = earlier(again, earlier(e.pollZero(now, p.chosen), p.chosen.meter.poll(e, now, p.chosen)))
	if choice := p.choice(); !choice.equal(&p.reported) {
		e.hubsChanged = e.hubsChanged || slices.Contains(e.hubs, p)
		p.reported = choice
		e.changes = append(e.changes, choice)
	}
	if liveness := e.livenessOf(now, p); liveness != p.liveness {
		p.liveness, e.livenessNews = liveness, true
	}
	p.next = earlier(p.due(now), again)
}

// noteMove counts and logs that a peer has left a candidate.
func (e *engine) noteMove(p *peer, from *candidate) {
	e.counters.Moves++
	c := p.chosen
	switch {
	case c.relay != nil:
		e.log.Info("a relay carries the traffic to a peer",
			"peer", p.address, "relay", c.relay.address, "reason", e.whyRelayed(p), "path_mtu", int(c.path()))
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
	s.fewPeers, s.manyPeers, s.spread = e.budget.few(), !e.budget.few(), c.peer.phase
	if s.fewPeers {
		s.spread = e.phase // one wake-up serves all peers
	}
	pace := c.peer.pace(now, c)
	pace.Watched, pace.Stretch = e.watchesClosely(now, c.peer), e.budget.stretch(now, c.peer)
	if c.relay == nil && e.showsItself(c.peer) {
		pace.Watched, pace.Urgent = true, c.peer.direct() == nil
	}
	s.SetPace(pace)
	was := s.State()
	e.probes = s.Poll(now, e.probes[:0])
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
			c.askRoute, e.askRoutes = true, true
			c.peer.forgetBatches(c)
		}
	}
	for _, p := range e.probes {
		e.sendProbe(c, p, false)
	}
}

func (e *engine) sendProbe(c *candidate, p Probe, zero bool) {
	nonce := e.random()
	if _, used := e.flights[nonce]; used {
		return // a nonce collision counts as a lost probe
	}
	e.flights[nonce] = flight{candidate: c, search: c.search, probe: p, countsAsLoss: !zero && c.passes(p.Size), zero: zero}
	e.oldest = append(e.oldest, expiry{nonce, p.Sent.Add(outstandingFor)})
	e.counters.ProbesSent++
	e.emit(outgoing{
		hop: c.hop(), length: p.Size - headersLen(c.remote), zero: zero,
		message: probe.Message{Type: probe.Probe, Size: p.Size, Nonce: nonce, Batches: e.batches, Reassembles: e.extended()},
	})
}

// sendControl sends a train request or rekey message, if its destination is a peer. For a peer that is reached through NAT or a
// relay, the destination is the address that identifies it.
func (e *engine) sendControl(o outgoing) {
	known := e.byRemote[o.remote]
	if len(known) == 0 {
		return
	}
	if c := known[0].peer.chosen; c != nil && !c.plain() {
		if c.state() == StateNoRoute {
			return
		}
		o.hop = c.hop()
	}
	e.emit(o)
}

// emit queues a message under the address by which the others know this node, and counts its bytes.
func (e *engine) emit(o outgoing) {
	o.message.Sender = cmp.Or(e.self, o.local)
	e.counters.BytesSent += uint64(headersLen(o.remote) + o.length)
	e.out = append(e.out, o)
}

// portOf returns the number of the source port for a message.
func (e *engine) portOf(o *outgoing) int {
	if o.source != nil {
		return *o.source
	} else if known := e.byRemote[o.remote]; len(known) > 0 {
		return known[0].meter.port()
	}
	return 0
}

// expire counts timed-out probes as lost and removes them.
func (e *engine) expire(now time.Time) {
	n := 0
	for n < len(e.oldest) && !now.Before(e.oldest[n].at) {
		if f, out := e.flights[e.oldest[n].nonce]; out {
			f.recordOutcome(now, true)
			delete(e.flights, e.oldest[n].nonce)
			e.counters.ProbesLost++
		}
		n++
	}
	e.oldest = e.oldest[n:]
}

// failed handles an error of Config.Send. A test packet then counts as lost.
func (e *engine) failed(now time.Time, o *outgoing, err error) {
	e.counters.BytesSent -= uint64(headersLen(o.remote) + o.length)
	switch o.message.Type {
	case probe.Ack, probe.Answer:
		e.counters.AcksSent--
	case probe.Probe:
		e.counters.ProbesSent--
		f, out := e.flights[o.message.Nonce]
		delete(e.flights, o.message.Nonce)
		switch {
		case !out || !f.current():
		case errors.Is(err, ErrTooLarge):
			f.search.TooLarge(now, f.probe)
			f.candidate.peer.wake()
			return
		default:
			f.candidate.askRoute, e.askRoutes = true, true
		}
	}
	e.counters.SendErrors++
}

// current reports whether the probe's candidate and search are still active.
func (f *flight) current() bool { return f.candidate.search == f.search && !f.candidate.gone }

func latest(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}
