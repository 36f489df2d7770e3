package pathmtu

import (
	"slices"
	"time"
)

// How long to wait for acknowledgements.
const (
	minTimeout   = 200 * time.Millisecond
	usualTimeout = time.Second // before the first RTT sample, and the limit unless round trips are that long
	maxTimeout   = 15 * time.Second
	minGrace     = 25 * time.Millisecond
	maxGrace     = 250 * time.Millisecond
)

// queuedRTT is the round trip from which a path counts as congested. Distance alone causes less, even by satellite.
const queuedRTT = time.Second

// rtt estimates the round-trip time (RFC 6298, section 2). Each probe has a unique nonce, so no sample is ambiguous.
type rtt struct {
	smoothed  time.Duration // 0 = nothing measured
	variation time.Duration
	recent    [8]time.Duration // the last measurements, in a ring
	count     int
	latest    time.Duration
	gap       time.Duration // the longest recent time between two acknowledgements of one round
}

func (r *rtt) sample(d time.Duration) {
	d = max(d, time.Microsecond)
	r.recent[r.count%len(r.recent)] = d
	r.count++
	r.latest = d
	if r.smoothed == 0 {
		r.smoothed, r.variation = d, d/2
		return
	}
	r.variation += ((r.smoothed - d).Abs() - r.variation) / 4
	r.smoothed += (d - r.smoothed) / 8
}

func (r *rtt) sampleGap(d time.Duration) { r.gap = max(d, r.gap-r.gap/8) }

// least returns the minimum of the recent samples, or 0. Paths are compared by it, because load and queueing can only
// lengthen a sample.
func (r *rtt) least() time.Duration {
	if r.count == 0 {
		return 0
	}
	return slices.Min(r.recent[:min(r.count, len(r.recent))])
}

// grace returns how long to wait after an acknowledgement for the rest of its round. On a slow link, each large probe
// adds serialisation delay.
func (r *rtt) grace() time.Duration {
	return min(max(minGrace, r.smoothed/4, r.variation, 2*r.gap), maxGrace)
}

// timeout returns how long to wait for the first acknowledgement of a round. Only the latest sample raises it above the usual limit.
// The average lags behind a queue that fills, and remembers a peer's stall for minutes.
func (r *rtt) timeout() time.Duration {
	if r.smoothed == 0 {
		return usualTimeout
	}
	byAverage := min(max(4*r.smoothed, r.smoothed+r.grace()), usualTimeout)
	return min(max(minTimeout, byAverage, 2*r.latest), maxTimeout)
}

// congested reports whether the probes wait in a deep queue.
func (r *rtt) congested() bool { return r.latest >= queuedRTT }
