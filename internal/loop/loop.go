package loop

import (
	"context"
	"math"
	"math/rand/v2"
	"time"
)

// Signal wakes one loop. Notifications that arrive while the loop works count as one.
type Signal chan struct{}

// NewSignal returns a Signal with nothing pending.
func NewSignal() Signal { return make(Signal, 1) }

// Notify wakes the loop. It never blocks.
func (s Signal) Notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Idle is the delay of a step that needs to run only after a notification.
const Idle = time.Duration(math.MaxInt64)

// Run calls step at once, and again after a notification or after the delay that step returned, until ctx ends. wake may be nil.
func Run(ctx context.Context, wake <-chan struct{}, step func() time.Duration) {
	for ctx.Err() == nil && Wait(ctx, wake, step()) {
	}
}

// Wait waits for a notification, but at most for d. It returns false if ctx has ended or wake is closed.
func Wait(ctx context.Context, wake <-chan struct{}, d time.Duration) bool {
	var due <-chan time.Time
	if d != Idle {
		due = time.After(d)
	}
	select {
	case _, open := <-wake:
		return open
	case <-due:
		return true
	case <-ctx.Done():
		return false
	}
}

// Sleep waits for d. It returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool { return Wait(ctx, nil, d) }

// Until polls done, at once and then at every interval. It returns false if ctx ends before done holds.
func Until(ctx context.Context, interval time.Duration, done func() bool) bool {
	for !done() {
		if !Sleep(ctx, interval) {
			return false
		}
	}
	return true
}

// Jitter returns a random delay from half to one and a half times d, so that nodes do not act in step.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d) }

// UntilWhole returns the time until the clock reaches a multiple of d. Aligning periodic work this way coalesces
// wake-ups, both in this process and in those that receive its messages.
func UntilWhole(now time.Time, d time.Duration) time.Duration { return d - now.Sub(now.Truncate(d)) }

// Backoff schedules retries. The delay starts at Min and doubles up to Max.
type Backoff struct {
	Min, Max time.Duration
	Jitter   bool // varies each delay: see Jitter

	delay time.Duration // 0 = nothing has failed
	at    time.Time
}

// Fail records a failure and returns the delay until the next attempt.
func (b *Backoff) Fail(now time.Time) time.Duration {
	b.delay = min(max(2*b.delay, b.Min), b.Max)
	d := b.delay
	if b.Jitter {
		d = Jitter(d)
	}
	b.at = now.Add(d)
	return d
}

// Reset records a success.
func (b *Backoff) Reset() { b.delay = 0 }

// Due reports whether something has failed and its delay has passed.
func (b *Backoff) Due(now time.Time) bool { return b.delay > 0 && !now.Before(b.at) }
