package gossip

import (
	"sync"
	"time"
)

// An overloaded node whose probes keep timing out learns nothing about its peers from that. Its suspicions would only add to the load of
// all nodes. memberlist cannot withdraw a probe, so the transport acknowledges such a probe itself, in place of the indirect pings.
//
// A single timeout still raises a suspicion, so an overloaded cluster finds a dead node as fast as any other.

const (
	// timeoutsRepeat is the longest time between two timeouts that count as a series.
	timeoutsRepeat = 30 * time.Second
	// longestExcuse is the longest time between two suspicions in such a series. The peers may really be gone.
	longestExcuse = 2 * time.Minute
)

// excuser decides which of this node's unanswered probes raise no suspicion.
type excuser struct {
	mu        sync.Mutex
	probe     uint32 // sequence number of the last probe that timed out
	timedOut  time.Time
	escalated time.Time // when a timeout was last not excused
	excused   bool      // the verdict on probe, until takeExcused
}

// excuses records that a probe has timed out. memberlist sends several indirect pings for it, which all get the same verdict.
func (e *excuser) excuses(now time.Time, probe uint32, overloaded bool) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if probe == e.probe {
		return e.excused
	}
	inSeries := now.Sub(e.timedOut) < timeoutsRepeat
	e.probe, e.timedOut = probe, now
	e.excused = overloaded && inSeries && now.Sub(e.escalated) < longestExcuse
	if !e.excused {
		e.escalated = now
	}
	return e.excused
}

// takeExcused reports whether the current probe was excused.
func (e *excuser) takeExcused() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	excused := e.excused
	e.excused = false
	return excused
}

// excuseProbe returns the acknowledgement that replaces a part, if that is an indirect ping for an excused probe.
func (g *Gossip) excuseProbe(part []byte) (ack []byte) {
	probe, _, isIndirect := pingOf(part, partIndirectPing)
	if now := time.Now(); !isIndirect || !g.excuser.excuses(now, probe, g.pacer.factor(now) > 1) {
		return nil
	}
	return ackOf(probe, nil)
}

// skipTCPPing is called by memberlist's probe loop after the indirect pings.
func (g *Gossip) skipTCPPing(string) bool {
	if !g.excuser.takeExcused() {
		return false
	}
	g.pacer.afterProbe(g.cfg.Timing.Probe)
	return true
}
