package pathmtu

import (
	"net/netip"
	"slices"
	"time"
)

const (
	trafficInterval = 500 * time.Millisecond // between two readings of the counters
	trafficLasts    = 3 * time.Second        // a peer is idle after this time without traffic
	// activeLasts is how long a peer is active after its last frame. A path that has failed carries none, and still has to recover quickly.
	activeLasts = time.Minute
)

// activity is what is known of the frames between this host and a peer.
type activity struct {
	traffic   uint64    // Config.Traffic
	trafficAt time.Time // when it last grew; zero = never
	heavyAt   time.Time // when it last grew by heavyTraffic; zero = never

	received   uint64 // Config.Received
	receivedAt time.Time

	checkWanted bool // see Prober.Check
}

// within reports whether an event is less than d old. The zero time stands for never.
func within(now, event time.Time, d time.Duration) bool { return !event.IsZero() && now.Sub(event) < d }

// busy reports whether frames go to the peer.
func (a *activity) busy(now time.Time) bool { return within(now, a.trafficAt, trafficLasts) }

// heavy reports whether many datagrams go to the peer, or did just now.
func (a *activity) heavy(now time.Time) bool {
	return within(now, a.heavyAt, heavyLasts) && a.busy(now)
}

// active reports whether frames have lately gone to the peer, or come from it.
func (a *activity) active(now time.Time) bool {
	return within(now, latest(a.trafficAt, a.receivedAt), activeLasts)
}

// InUse reports whether any peer has sent or been sent frames in the last minute.
func (p *Prober) InUse() bool { return p.engine.inUse.Load() }

// Check confirms the paths to some peers once, because frames may soon take them. With more than FewPeers it does nothing: the first
// frame starts that check.
func (p *Prober) Check(peers []netip.Addr) {
	if len(peers) <= FewPeers {
		p.request(func(a *requests) { a.checks = append(a.checks, peers...) })
	}
}

// wantChecks marks peers for the next followActivity. That limits the checks if many containers start.
func (e *engine) wantChecks(peers []netip.Addr) {
	for _, a := range peers {
		if p := e.peers.byName[a.Unmap()]; p != nil && e.budget.few() {
			p.checkWanted = true
		}
	}
}

// check probes the chosen path at its size, or all paths if it does not answer.
func (p *peer) check(now time.Time) {
	p.checkWanted = false
	if p.chosen != nil && p.chosen.usable() {
		p.chosen.search.Revalidate()
		p.wake()
		return
	}
	for _, c := range p.candidates {
		c.prompt(now, 0)
	}
}

// readTraffic reads the counters of all peers. It calls Config's functions without the lock, because they may take their own locks.
func (p *Prober) readTraffic(now time.Time) {
	e := p.engine
	for _, peer := range e.peers.order {
		sent, received := p.cfg.Traffic(peer.address), p.cfg.Received(peer.address)
		if sent == peer.traffic && received == peer.received {
			continue
		}
		p.mu.Lock()
		e.setTraffic(now, peer, sent)
		if received != peer.received {
			peer.received, peer.receivedAt = received, now
		}
		p.mu.Unlock()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	e.followActivity(now)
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

// followActivity updates all that depends on the traffic of several peers.
func (e *engine) followActivity(now time.Time) {
	e.inUse.Store(slices.ContainsFunc(e.peers.order, func(p *peer) bool { return p.active(now) }))
	e.budget.light = 0
	for _, p := range e.peers.order {
		if p.busy(now) && !p.heavy(now) {
			e.budget.light++
		}
		if quiet := e.mayBeQuiet(now, p); quiet != p.quiet {
			p.quiet = quiet
			p.wake()
		}
		if p.checkWanted {
			p.check(now)
		}
	}
}
