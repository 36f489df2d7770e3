package pathmtu

import (
	"net/netip"
	"time"
)

const (
	// watchEvery is the interval of the small probes to a peer whose failure has to be noticed at once.
	watchEvery = time.Second
	// watchLasts is how long that goes on after the last traffic, if there are many peers.
	watchLasts = time.Minute
)

// Liveness is what the probes say about a watched peer.
type Liveness uint8

// The values of Liveness.
const (
	LivenessUnknown    Liveness = iota // it is probed too rarely to tell
	LivenessAnswers                    // it is probed every second, and answers
	LivenessSilent                     // it has stopped answering
	LivenessUnanswered                 // it has never answered
)

// Watch replaces the peers whose failure has to be noticed within seconds. If the host has more than FewPeers, or across NAT, that holds
// only for those with recent traffic. changed is called by Run when a Liveness has changed, and must not block.
func (p *Prober) Watch(peers []netip.Addr, changed func()) {
	watched := make(map[netip.Addr]bool, len(peers))
	for _, a := range peers {
		watched[a.Unmap()] = true
	}
	p.request(func(a *requests) { a.watched, a.livenessChanged = watched, changed })
}

// Liveness returns the state of a watched peer.
func (p *Prober) Liveness(peer netip.Addr) Liveness {
	p.mu.Lock()
	defer p.mu.Unlock()
	if found := p.engine.peers.byName[peer]; found != nil {
		return found.liveness
	}
	return LivenessUnknown
}

// setWatched replaces the watched peers.
func (e *engine) setWatched(watched map[netip.Addr]bool) {
	for _, p := range e.peers.order {
		if watched[p.address] != e.watched[p.address] {
			p.wake()
		}
	}
	e.watched = watched
}

// watchesClosely reports whether a peer gets a probe every watchEvery.
func (e *engine) watchesClosely(now time.Time, p *peer) bool {
	recentlyUsed := within(now, p.trafficAt, watchLasts)
	quiet := p.quiet || p.chosen != nil && p.chosen.tlsPace(now, 1).applies()
	return e.watched[p.address] && !quiet && (e.budget.few() || recentlyUsed)
}

// livenessOf judges a peer by its chosen candidate.
func (e *engine) livenessOf(now time.Time, p *peer) Liveness {
	c := p.chosen
	switch {
	case e.watched[p.address] && c.state() == StateLost:
		return LivenessSilent
	case !e.watchesClosely(now, p):
		return LivenessUnknown
	case c.answered.IsZero():
		return LivenessUnanswered
	case !c.usable() || c.search.silent > 0:
		return LivenessSilent
	}
	return LivenessAnswers
}
