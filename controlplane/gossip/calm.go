package gossip

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// calm pauses memberlist's gossip rounds while there is nothing to send. memberlist runs a round every Timing.Gossip,
// and these wakeups are most of this package's cost in an idle cluster. Each round calls GetBroadcasts, which blocks
// here if the round is empty. Since Go 1.23, a ticker without a reader sets no timer. The pending tick starts the next
// round as soon as the wait ends. A node without peers never calls GetBroadcasts, so its rounds continue.
//
// memberlist does not signal that it has something to send, but visible activity almost always precedes that: a
// membership message, a join or leave, or an indirect probe. A round therefore blocks only after a quiet period longer
// than any probe. Other messages are piggybacked on the probes, about one per second, where this package sees them.
type calm struct {
	after time.Duration // quiet period before rounds pause
	epoch time.Time
	busy  atomic.Int64  // rounds continue until this offset from epoch
	wake  loop.Signal   // busy was extended
	done  chan struct{} // closed by end

	rested time.Time // planned end of the last rest; owned by memberlist's probe goroutine
}

func newCalm(after time.Duration) *calm {
	c := &calm{after: after, epoch: time.Now(), wake: loop.NewSignal(), done: make(chan struct{})}
	c.wakeUp()
	return c
}

// wakeUp signals that there is, or may soon be, something to send.
func (c *calm) wakeUp() {
	c.busy.Store(int64(time.Since(c.epoch) + c.after))
	c.wake.Notify()
}

// quiet reports whether the quiet period has elapsed.
func (c *calm) quiet() bool { return int64(time.Since(c.epoch)) >= c.busy.Load() }

// wait blocks while gossip is idle, until wakeUp or end is called.
func (c *calm) wait() {
	for c.quiet() {
		select {
		case <-c.wake: // the signal may be stale
		case <-c.done:
			return
		}
	}
}

// rest aligns probes with the process's other periodic work. After a probe with the round-trip time took, it sleeps
// until the clock reaches a multiple of every, the probe interval. memberlist's ticker fires during the sleep, so the
// next probe follows immediately and the rate stays at one per interval. Only the first sleep is longer, up to two
// intervals.
//
// rest does not sleep during activity, so a possibly failed member is probed on memberlist's own schedule. Activity
// does not interrupt a sleep. That can delay the next probe by up to one interval, or almost two for the first sleep.
func (c *calm) rest(every, took time.Duration) {
	if !c.quiet() {
		return
	}
	now := time.Now()
	least := now.Add(every) // memberlist's ticker has fired by then
	if ago := now.Sub(c.rested); ago-took < every/10 {
		// A tick during the last sleep triggered this probe. The next tick comes within one interval of that sleep's
		// end, which is aligned unless the clock was set.
		least = now.Add(every - ago - every/10)
	}
	c.rested = least.Add(loop.UntilWhole(least, every))
	loop.Wait(context.Background(), c.done, c.rested.Sub(now))
}

// end releases all waiters and disables further waits. Call it once, after memberlist's Shutdown, or a delayed probe
// would still be sent.
func (c *calm) end() { close(c.done) }

// isMembershipPart reports whether a packet part indicates that memberlist has, or may soon have, something to send.
func isMembershipPart(part []byte) bool {
	return len(part) > 0 && slices.Contains([]byte{partSuspect, partAlive, partDead, partIndirectPing}, part[0])
}
