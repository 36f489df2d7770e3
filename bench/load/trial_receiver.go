package load

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// trialPoll is the receiver's sleep at an empty socket. It does not wait in the socket, because the path's core would then have to
	// wake it for each datagram.
	trialPoll = 200 * time.Microsecond
	// trialDrain is how long the receiver waits for missing datagrams, after the sender has ended and nothing arrives any more.
	trialDrain = 100 * time.Millisecond
)

// countTrial receives the datagrams of a trial, and reports on the connection fd what has arrived.
func (s *Server) countTrial(ctx context.Context, fd int, h hello) {
	defer addProcessor()()
	defer stayOnHalf(1)()
	var sent atomic.Int64
	sent.Store(-1)
	b, tally, dropped := newBatch(trialHeaderLen), trialTally{token: h.Stream, size: h.Size}, socketDrops(s.udp)
	if writeValue(ctx, fd, true) != nil {
		return
	}
	var control sync.WaitGroup
	defer control.Wait()
	control.Go(func() {
		var n int64
		_ = readValue(ctx, fd, &n, 0) // without the number, the trial ends at once
		sent.Store(max(0, n))
	})
	for ctx.Err() == nil {
		// Both are taken before the read. This thread may be descheduled after it, while the last datagrams arrive.
		began, total := time.Now(), sent.Load()
		n, err := b.receiveQueued(s.udp)
		if err != nil {
			return
		}
		tally.add(b, n, began, time.Now())
		if n == batchLen {
			continue
		}
		got := arrived{tally.received, socketDrops(s.udp) - dropped, tally.arrivalTime()}
		switch {
		case total < 0:
			tally.active = began
		case got.Received+got.Overflow >= uint64(total), began.Sub(tally.active) >= trialDrain:
			_ = writeValue(ctx, fd, got)
			return
		}
		directSleep(trialPoll)
	}
}

// trialTally counts the datagrams of one trial.
type trialTally struct {
	token uint64
	size  uint32

	seen     sequenceSet
	received uint64

	emptied time.Time // the start of the latest read that has emptied the socket
	first   time.Time // the first datagram arrived before this
	last    time.Time // the latest datagram arrived after this
	active  time.Time // the latest datagram was read, or the sender was still at work
}

// add counts the first n datagrams of b, which come from a read between began and ended.
func (t *trialTally) add(b *batch, n int, began, ended time.Time) {
	before := t.received
	for i, buf := range b.bufs[:n] {
		seq := binary.BigEndian.Uint64(buf[udpSeqOff:])
		ofThisTrial := b.msgs[i].len == t.size && binary.BigEndian.Uint64(buf[udpTokenOff:]) == t.token
		if !ofThisTrial || seq >= t.received+maxGap {
			continue
		}
		if duplicate := t.seen.mark(seq); !duplicate {
			t.received++
		}
	}
	if t.received > before {
		t.last, t.active = t.emptied, ended
		if before == 0 {
			t.first = ended
		}
	}
	if n < batchLen {
		t.emptied = began
	}
}

// arrivalTime is a lower bound of the time between the first arrival and the last. Delays of the receiver do not lengthen it,
// so a time above the sender's shows a queue on the path.
func (t *trialTally) arrivalTime() time.Duration { return max(0, t.last.Sub(t.first)) }
