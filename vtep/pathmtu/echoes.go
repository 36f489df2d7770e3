package pathmtu

import "time"

const (
	echoSlot  = 10 * time.Second
	echoSlots = 6
)

// echoes counts, for the last minute, the probes of sizes that are known to pass, and those of them that were not acknowledged.
// Larger ones get lost by their nature and tell nothing of a path's quality.
type echoes [echoSlots]struct {
	slot        int64 // which 10 s, since 1970
	asked, lost int
}

func (e *echoes) add(now time.Time, lost bool) {
	slot := now.UnixNano() / int64(echoSlot)
	s := &e[slot%echoSlots]
	if s.slot != slot {
		s.slot, s.asked, s.lost = slot, 0, 0
	}
	s.asked++
	if lost {
		s.lost++
	}
}

func (e *echoes) sum(now time.Time) (asked, lost int) {
	slot := now.UnixNano() / int64(echoSlot)
	for _, s := range e {
		if s.slot > slot-echoSlots && s.slot <= slot { // a later one is from before the clock was set back
			asked += s.asked
			lost += s.lost
		}
	}
	return asked, lost
}

// passes reports whether packets of a size are known to reach the peer. It has to be asked when a probe is sent: a larger one is no
// loss, nor is one that the peer cannot answer yet.
func (c *candidate) passes(size int) bool {
	return !c.answered.IsZero() && size <= max(c.search.lo, c.search.small)
}

// heed takes note of what became of a probe, if it tells of the path's quality.
func (f *flight) heed(now time.Time, lost bool) {
	if f.telling && f.current() {
		f.candidate.echoes.add(now, lost)
		if c := f.candidate; lost {
			c.meter.suspect, c.peer.next = true, time.Time{}
		}
	}
}
