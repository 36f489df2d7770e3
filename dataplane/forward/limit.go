package forward

import (
	"math"
	"sync/atomic"
)

// Limiter is a token bucket for the frames that one network floods. All workers of the network share it: Allow is
// lock-free and may be called from any goroutine.
//
// It applies to frames from the TAP before replication, which bounds the load that one host puts on the others. Frames
// from the underlay are not limited. The sending host has limited them already, they are not replicated, and a shared
// bucket would let one noisy host starve the rest.
type Limiter struct {
	rate   atomic.Pointer[rate]
	bucket bucket
}

// rate holds the parameters of a token bucket.
type rate struct {
	interval int64 // nanoseconds per token
	depth    int64 // nanoseconds to fill an empty bucket
}

// bucket is the state of a token bucket that many goroutines share. The zero bucket is full if time begins at 0.
type bucket struct {
	// full is the time at which the bucket will be full if no more tokens are taken.
	full atomic.Int64
}

// NewLimiter returns a full bucket of burst tokens (at least 1) that refills at perSecond. If perSecond is not
// positive, it returns nil, which means no limit. The token interval is rounded to nanoseconds. The error is below 0.1%
// for rates up to a million per second.
func NewLimiter(perSecond, burst int) *Limiter {
	if perSecond <= 0 {
		return nil
	}
	l := new(Limiter)
	l.Set(perSecond, burst)
	l.bucket.full.Store(math.MinInt64)
	return l
}

// Set changes the rate and burst, each at least 1, starting with the next frame. It does not refill the bucket.
func (l *Limiter) Set(perSecond, burst int) {
	perSecond = max(1, perSecond)
	interval := max(1, (int64(1e9)+int64(perSecond)/2)/int64(perSecond))
	most := int64(math.MaxInt64/4) / interval // so that no sum of times overflows
	l.rate.Store(&rate{interval: interval, depth: min(max(1, int64(burst)), most) * interval})
}

// Allow takes up to n tokens and returns how many it got. now is in nanoseconds on a roughly monotonic clock.
func (l *Limiter) Allow(now int64, n int) int {
	r := l.rate.Load()
	return l.bucket.take(now, n, r.interval, r.depth)
}

// take takes up to n tokens. See rate for interval and depth.
func (b *bucket) take(now int64, n int, interval, depth int64) int {
	for {
		full := b.full.Load()
		start := max(full, now)
		k := min((depth-(start-now))/interval, int64(n))
		if k <= 0 {
			return 0
		}
		if b.full.CompareAndSwap(full, start+k*interval) {
			return int(k)
		}
	}
}
