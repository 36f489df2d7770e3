package pathmtu

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/internal/loop"
)

// granularity is the prober's minimum sleep. It coalesces the timers of many peers.
const granularity = 2 * time.Millisecond

// Prober discovers and monitors the paths to a set of peers. It is safe for concurrent use.
type Prober struct {
	cfg   Config
	queue queue
	wake  loop.Signal // of Run

	onParcel atomic.Pointer[func(peer netip.Addr, content []byte)]

	mu      sync.Mutex
	engine  *engine // only Run writes it, with mu held, so Run may read it without mu
	pending requests

	// These belong to Run's goroutine.
	scratch         []byte
	planned         time.Time // of the next step
	livenessChanged func()
}

// requests holds the pending requests for Run.
type requests struct {
	peers         []Peer
	setPeers      bool
	keys          probe.Keys
	self          netip.Addr
	setKeys       bool
	hubs          []Hub
	setHubs       bool
	routesChanged bool
	control       []outgoing
	parcels       []parcel
	tests         []testRequest
	checks        []netip.Addr

	watched         map[netip.Addr]bool // nil = unchanged
	livenessChanged func()
}

// New returns a Prober that does nothing until it runs.
func New(cfg Config) (*Prober, error) { return newProber(cfg, random) }

func newProber(cfg Config, random func() uint64) (*Prober, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	e := newEngine(cfg.Log, random)
	e.host.tryZero = cfg.SendZeroChecksum != nil
	e.host.tls = cfg.SendTLS != nil
	e.host.symmetric, e.host.vxlanPort = cfg.SendSymmetric != nil, cfg.Port
	if cfg.SendFrom != nil {
		e.sweeper.ports = cfg.SourcePorts
	}
	return &Prober{cfg: cfg, wake: loop.NewSignal(), engine: e}, nil
}

// random returns an unpredictable nonce.
func random() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails: it ends the program instead
	return binary.BigEndian.Uint64(b[:])
}

// Run probes until ctx is done, and returns nil then. It must be called once.
func (p *Prober) Run(ctx context.Context) error {
	loop.Run(ctx, p.wake, func() time.Duration {
		_, next := p.step()
		return max(next.Sub(p.cfg.Now()), granularity)
	})
	return nil
}

// request records a request for Run, and wakes it.
func (p *Prober) request(record func(*requests)) {
	p.mu.Lock()
	record(&p.pending)
	p.mu.Unlock()
	p.wake.Notify()
}

// step does everything that is due, and returns when there will be more.
func (p *Prober) step() (now, next time.Time) {
	now = p.cfg.Now()
	p.applyRequests(now)
	p.lookUp(now)
	batches := p.cfg.Batches != nil && p.cfg.Batches()

	p.mu.Lock()
	if !p.planned.IsZero() {
		p.engine.budget.noteDelay(now, now.Sub(p.planned))
	}
	p.engine.setBatches(batches)
	for _, in := range p.queue.take(&p.engine.counters) {
		if in.hint {
			p.engine.hint(in.at, in.from.Addr, in.size, in.payload)
		} else {
			p.engine.receive(&in)
		}
	}
	p.mu.Unlock()
	p.engine.news.tellRequests(&p.cfg)
	p.deliverParcels()
	p.lookUp(now) // of addresses that were observed just now

	// Repeat this when the host refuses a size, because that decides the next one to try.
	for again := true; again; {
		p.mu.Lock()
		next = p.engine.poll(now)
		p.mu.Unlock()
		again = p.send(now)
	}
	p.engine.news.tellChanges(p.cfg.Changed, p.livenessChanged)
	p.planned = latest(next, now)
	return now, next
}

// applyRequests applies the pending requests to the engine.
func (p *Prober) applyRequests(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.pending
	p.pending = requests{}
	if a.setKeys {
		p.engine.setKeys(now, a.keys, a.self)
	}
	if a.setPeers {
		p.engine.setPeers(now, a.peers)
	}
	if a.setHubs {
		p.engine.hubs.wanted = a.hubs
	}
	if (a.setKeys || a.setPeers || a.setHubs) && p.engine.hubs.find(p.engine.host, p.engine.peers) {
		p.engine.followHubs(now)
	}
	if a.watched != nil {
		p.engine.setWatched(a.watched)
		p.livenessChanged = a.livenessChanged
	}
	if a.routesChanged {
		p.engine.routesChanged()
	}
	p.engine.wantChecks(a.checks)
	for _, o := range a.control {
		p.engine.sendControl(o)
	}
	for _, parcel := range a.parcels {
		p.engine.sendParcel(parcel)
	}
	for _, r := range a.tests {
		p.engine.tester.start(now, r)
	}
}

// lookUp polls traffic counters and routes. It calls Config's functions without the lock, because they may take their
// own locks.
func (p *Prober) lookUp(now time.Time) {
	e := p.engine
	if !now.Before(e.nextTraffic) {
		e.nextTraffic = now.Add(loop.UntilWhole(now, trafficInterval))
		p.readTraffic(now)
	}
	if !e.routes.begin(now) {
		return
	}
	for _, peer := range e.peers.order {
		for _, c := range peer.candidates {
			if c.routeDue(now) {
				p.lookUpRoute(now, c)
			}
		}
	}
}

func (p *Prober) lookUpRoute(now time.Time, c *candidate) {
	route, err := Route{}, errNoMapping
	if c.directUDP() && !addr.IsPlaceholder(c.remote) {
		route, err = p.cfg.Route(c.remote)
	}
	if err == nil && !route.Local.IsValid() {
		err = errors.New("the route has no source address")
	}
	route.Local = route.Local.Unmap()
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case c.relay != nil:
		c.routeByRelay(now)
	case c.origin == OriginTLS:
		c.routeByUDP(now)
	default:
		c.toPort = p.engine.host.destinationPort(c.port)
		c.setRoute(now, route, err)
	}
}

// send sends all waiting messages, and reports whether the host refused one as too large.
func (p *Prober) send(now time.Time) (refused bool) {
	e := p.engine
	for i := range e.out.queued {
		o := &e.out.queued[i]
		p.scratch = p.scratch[:0]
		if o.forwardTo.IsValid() {
			p.scratch = append(p.scratch, make([]byte, header.RelayLen)...)
			header.Relay(p.scratch).EncodeTo(o.forwardTo)
		}
		if o.message.Type == probe.Test || o.message.Type == probe.Answer {
			padding := make([]byte, max(0, o.length-probe.LenOf(o.message.Shape)))
			rand.Read(padding) // never fails
			p.scratch = e.host.keys.AppendTest(p.scratch, o.message, padding)
		} else {
			p.scratch = e.host.keys.Append(p.scratch, o.message, o.length)
		}
		var err error
		switch {
		case o.tlsNode.IsValid():
			err = p.cfg.SendTLS(o.tlsNode, p.scratch)
		case o.port != 0:
			err = p.cfg.SendSymmetric(o.local, netip.AddrPortFrom(o.remote, o.port), p.scratch)
		case o.zero:
			err = p.cfg.SendZeroChecksum(o.local, o.remote, p.scratch)
		case p.cfg.SendFrom != nil:
			err = p.cfg.SendFrom(e.peers.portOf(o), o.local, o.remote, p.scratch)
		default:
			err = p.cfg.Send(o.local, o.remote, p.scratch)
		}
		if err == nil {
			continue
		}
		if errors.Is(err, syscall.EMSGSIZE) {
			err = ErrTooLarge
		}
		refused = refused || errors.Is(err, ErrTooLarge)
		p.mu.Lock()
		e.failed(now, o, err)
		p.mu.Unlock()
	}
	e.out.queued = e.out.queued[:0]
	return refused
}

// SetPeers replaces the set of peers without blocking. Remaining peers keep their state. Invalid and duplicate
// addresses are ignored.
func (p *Prober) SetPeers(peers []Peer) {
	copied := make([]Peer, len(peers))
	for i, peer := range peers {
		copied[i] = peer
		copied[i].Candidates = append([]netip.Addr(nil), peer.Candidates...)
	}
	p.request(func(a *requests) { a.peers, a.setPeers = copied, true })
}

// SetKeys sets the keys that authenticate messages, and the address that identifies this node to its peers. If self is
// invalid, the local address of each path is used.
func (p *Prober) SetKeys(keys probe.Keys, self netip.Addr) {
	p.request(func(a *requests) { a.keys, a.self, a.setKeys = keys, self.Unmap(), true })
}

// Receive queues a UDP payload from remote to local for which probe.Is or probe.IsFrame is true. size is the length of
// the outer IP packet, including its header. Receive copies the payload and never blocks.
func (p *Prober) Receive(local, remote netip.Addr, payload []byte, size int) {
	p.ReceiveFrom(local, Source{Addr: remote}, payload, size)
}

// Source is where a message comes from.
type Source struct {
	Addr  netip.Addr // outer source address; for a message through a relay or by TLS, the address that identifies the sender
	Port  uint16     // outer source port; 0 = unknown
	Relay netip.Addr // identifies the relay; invalid = the message came directly
	TLS   bool       // its last hop was a TLS connection, so it has no local address
}

// named reports whether Addr identifies the sender, and is not the source of a packet.
func (s Source) named() bool { return s.Relay.IsValid() || s.TLS }

// ReceiveFrom is Receive for paths of all kinds. size is ignored for a message through a relay or by TLS.
func (p *Prober) ReceiveFrom(local netip.Addr, from Source, payload []byte, size int) {
	from.Addr = from.Addr.Unmap()
	p.queue.put(arrival{at: p.cfg.Now(), local: local.Unmap(), from: from, size: size}, payload, p.engine.peers.stranger(from.Addr))
	p.wake.Notify()
}

// Hint queues an ICMP error that reports a path MTU towards remote (RFC 1191, section 4; RFC 8201, section 4). quoted
// is the start of the quoted UDP payload. The reported MTU is not trusted, but it triggers probing if this node sent
// the quoted packet. Hint copies quoted and never blocks.
func (p *Prober) Hint(remote netip.Addr, path int, quoted []byte) {
	a := arrival{at: p.cfg.Now(), hint: true, from: Source{Addr: remote.Unmap()}, size: path}
	p.queue.put(a, quoted[:min(len(quoted), probe.Len)], p.engine.peers.stranger(a.from.Addr))
	p.wake.Notify()
}

// Rekey tells the peer at remote that this node does not know the encryption key with this index. The message is not
// acknowledged. Repeat it at a limited rate while such datagrams arrive at local.
func (p *Prober) Rekey(local, remote netip.Addr, index uint32) {
	p.enqueue(local, remote, probe.Message{Type: probe.Rekey, Nonce: uint64(index)})
}

// noKeys is the nonce of a Rekey that stands for all keys. No key has that index, so older releases ignore the message.
const noKeys = 0

// Keyless tells the peer at remote that this node has none of its encryption keys, as after a crash. The message is not acknowledged.
func (p *Prober) Keyless(local, remote netip.Addr) { p.Rekey(local, remote, noKeys) }

// Replayed tells the peer at remote that local received duplicates under the key with this index. seen is a lower bound
// on the datagrams sent under it, modulo 2^32. The message is a Rekey with seen in the upper half of its nonce. A
// release that ignores that half replaces the key.
func (p *Prober) Replayed(local, remote netip.Addr, index, seen uint32) {
	if seen == 0 { // would mean an unknown key; one less is still a lower bound
		seen--
	}
	p.enqueue(local, remote, probe.Message{Type: probe.Rekey, Nonce: uint64(seen)<<32 | uint64(index)})
}

func (p *Prober) enqueue(local, remote netip.Addr, m probe.Message) {
	o := outgoing{hop: hop{local: local, remote: remote}, length: probe.Len, message: m}
	p.request(func(a *requests) { a.control = append(a.control, o) })
}

// RoutesChanged makes the prober look up all routes again.
func (p *Prober) RoutesChanged() {
	p.request(func(a *requests) { a.routesChanged = true })
}

// Status returns the status of each peer, sorted by address.
func (p *Prober) Status() []PeerStatus {
	now := p.cfg.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make([]PeerStatus, 0, len(p.engine.peers.order))
	for _, peer := range p.engine.peers.order {
		s := peer.status(now)
		s.Why = p.engine.host.whyChosen(peer)
		all = append(all, s)
	}
	return all
}

// Counters returns a snapshot of the counters.
func (p *Prober) Counters() Counters {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.engine.counters
}
