package pairs

import (
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
)

// Count adds the kernel's counts to the network counters. Call it before reading them.
func (p *Forwarder) Count() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, e := range p.leave {
		p.countLeft(e, now)
	}
	for _, e := range p.arrive {
		p.countArrived(e, now)
	}
}

// countNew returns the increase of an entry's counters since the last call.
func (p *Forwarder) countNew(e *entry, now time.Time) (frames, bytes, lost int) {
	f, b, l := p.table.Count(e.slot)
	frames, bytes, lost = int(f-e.frames), int(b-e.bytes), int(l-e.lost)
	e.frames, e.bytes, e.lost = f, b, l
	if frames > 0 {
		e.used = now
	}
	return frames, bytes, lost
}

func (p *Forwarder) countLeft(e *entry, now time.Time) {
	frames, bytes, lost := p.countNew(e, now)
	if frames > 0 {
		p.cfg.Tables.CountLeft(&e.decision.fate, frames, bytes)
		e.network.Out.Add(frames, bytes)
	}
	if c := e.network.Tables.Counters; lost > 0 {
		c.TAPIn.Add(lost, 0)
		c.Drops.Add(forward.SendFailed, lost, p.cfg.Now())
	}
}

func (p *Forwarder) countArrived(e *entry, now time.Time) {
	frames, bytes, lost := p.countNew(e, now)
	if frames > 0 {
		p.cfg.Tables.CountArrived(&e.decision.fate, e.stations, frames, bytes, p.cfg.Now())
		p.cfg.Received.Add(uint64(frames))
		e.network.In.Add(frames, bytes)
	}
	if c := e.network.Tables.Counters; lost > 0 {
		c.UnderlayIn.Add(lost, 0)
		c.Drops.Add(forward.TAPRejected, lost, p.cfg.Now())
	}
}
