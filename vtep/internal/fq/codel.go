package fq

import (
	"math"
	"time"
)

const (
	// target is the queueing delay that a flow may keep. RFC 8289 has 5 ms for paths across the Internet. A worker is the
	// bottleneck only at gigabits per second, where this much keeps it busy.
	target = int64(2 * time.Millisecond)
	// interval is how long the delay may stay above target, and the time between the first two signals.
	interval = int64(20 * time.Millisecond)
	// bypassInterval is the interval for a lane that is not queued. Its bulk flows delay only each other, and smaller windows
	// cost them throughput on a host without an idle core.
	bypassInterval = int64(500 * time.Millisecond)
	// burst is the number of wire frames that pass above target before the first signal. It exceeds what a TAP queue and
	// its lane hold, so a burst that waited for a stalled or restarted worker loses nothing.
	burst = 6144
)

// codel decides which packets of a flow signal congestion (RFC 8289). Times are in nanoseconds.
type codel struct {
	since     int64 // when the delay rose above target
	frames    int   // dequeued since then; 0 = the delay is below target
	signaling bool
	next      int64 // time of the next signal
	count     int   // sets the rate of signals
	initial   int   // count when the signals last began
}

// signal is called for each dequeued packet, with its wire frames. late means that it has waited too long, and that more
// packets follow.
func (c *codel) signal(now int64, late bool, frames int, interval int64) bool {
	if !late {
		c.frames, c.signaling = 0, false
		return false
	}
	if c.frames == 0 {
		c.since = now
	}
	c.frames = min(c.frames+frames, burst)
	switch {
	case c.signaling && now >= c.next:
		c.count++
	case !c.signaling && c.frames == burst && now-c.since >= interval:
		added := c.count - c.initial
		c.count = 1
		if added > 1 && now-c.next < 16*interval { // resume at the rate that last controlled the queue
			c.count = added
		}
		c.signaling, c.initial = true, c.count
	default:
		return false
	}
	// Unlike in the RFC, this counts from now. A worker that was descheduled must not make up for missed signals.
	c.next = now + int64(float64(interval)/math.Sqrt(float64(c.count)))
	return true
}
