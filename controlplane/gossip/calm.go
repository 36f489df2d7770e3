package gossip

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// calm pauses memberlist's rounds of gossip while there is nothing to send. memberlist makes a round every
// Timing.Gossip, and each wakes the processor. In an idle cluster that is most of what this package costs. In each
// round memberlist asks for messages. If it has nothing to send and there are none, it waits here. Meanwhile nobody
// reads memberlist's ticker, and since Go 1.23 such a ticker sets no timer. The overdue tick starts the next round at
// once. A node that is alone asks for nothing, so its rounds go on.
//
// memberlist does not report when it has something to send. But nearly always there is a sign: a message about a
// member that comes or goes, a member that joins or is gone, or a failed probe, after which others are asked to try.
// So a round waits only if there was no such sign for longer than any probe takes. What memberlist has to send
// without a sign rides on its probes, one each second or so, where this package sees it.
type calm struct {
	after time.Duration // without a sign
	epoch time.Time
	busy  atomic.Int64  // rounds go on until then, since epoch
	wake  loop.Signal   // busy was moved
	done  chan struct{} // closed by end

	rested time.Time // planned end of the last rest; of memberlist's goroutine that probes
}

func newCalm(after time.Duration) *calm {
	c := &calm{after: after, epoch: time.Now(), wake: loop.NewSignal(), done: make(chan struct{})}
	c.wakeUp()
	return c
}

// wakeUp reports that there is, or may soon be, something to send.
func (c *calm) wakeUp() {
	c.busy.Store(int64(time.Since(c.epoch) + c.after))
	c.wake.Notify()
}

// quiet reports whether there has been no sign for long enough.
func (c *calm) quiet() bool { return int64(time.Since(c.epoch)) >= c.busy.Load() }

// wait returns when a round is due: at once, or when stir or end is called.
func (c *calm) wait() {
	for c.quiet() {
		select {
		case <-c.wake: // which may be from long ago
		case <-c.done:
			return
		}
	}
}

// rest pauses memberlist after a probe that was answered after took, until the clock shows a whole multiple of every,
// the interval of probes, when this process does all of its periodic work. memberlist's own tick comes during the
// rest, so the next probe follows at once. There is still one probe in each interval. Only the first rest is longer,
// up to twice the interval. While there are signs there is no rest, so memberlist's ticks alone probe a member that
// may be lost. A sign during a rest does not end it, which can delay the next probe by up to an interval, or nearly
// two after the first rest.
func (c *calm) rest(every, took time.Duration) {
	if !c.quiet() {
		return
	}
	now := time.Now()
	least := now.Add(every) // by which memberlist's tick has come
	if ago := now.Sub(c.rested); ago-took < every/10 {
		// This probe was made by a tick that came during the last rest, and there will be another by the end of this one, which
		// is whole if nobody has set the clock.
		least = now.Add(every - ago - every/10)
	}
	c.rested = least.Add(loop.UntilWhole(least, every))
	loop.Wait(context.Background(), c.done, c.rested.Sub(now))
}

// end releases whatever waits, and prevents further waits. Call it once, after memberlist was told to shut down:
// otherwise a resting probe would still be made.
func (c *calm) end() { close(c.done) }

// tellsOfMembers reports whether a part of a packet is a sign that memberlist has, or may soon have, something to
// send.
func tellsOfMembers(part []byte) bool {
	return len(part) > 0 && slices.Contains([]byte{partSuspect, partAlive, partDead, partIndirectPing}, part[0])
}
