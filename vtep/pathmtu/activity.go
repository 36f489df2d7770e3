package pathmtu

import (
	"slices"
	"time"
)

// activeLasts is how long a peer is active after its last frame. A path that has failed carries none, and still has to recover quickly.
const activeLasts = time.Minute

// active reports whether frames have lately gone to the peer.
func (p *peer) active(now time.Time) bool {
	return !p.trafficAt.IsZero() && now.Sub(p.trafficAt) < activeLasts
}

// InUse reports whether any peer is active.
func (p *Prober) InUse() bool {
	now := p.cfg.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.engine.peers.order, func(peer *peer) bool { return peer.active(now) })
}
