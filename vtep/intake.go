package vtep

import "github.com/overlayd/overlayd/vtep/internal/fq"

// A worker reads ahead at most this much from one lane in a round: a few times what it forwards.
const (
	aheadPackets = 2 * batchSize
	aheadBytes   = 5 * fq.Quantum
)

// batch describes the result of one read.
type batch struct {
	packets, bytes   int
	largest, longest int  // index and length of the longest packet
	cut              bool // the read took one packet, however many were waiting
}

// add appends a packet.
func (b *batch) add(length int) {
	if length > b.longest {
		b.largest, b.longest = b.packets, length
	}
	b.packets, b.bytes = b.packets+1, b.bytes+length
}

// more reports whether the kernel may have more packets. Sockets return up to 32 at once.
func (b *batch) more() bool { return b.cut || b.packets >= 32 || b.bytes > fq.BufferLen }

// batchReader reads from one lane. The other methods refer to the packets of the last read.
type batchReader interface {
	// read returns no packets if the descriptor has none.
	read() (batch, error)
	// setCongested asks for a congestion signal in one packet.
	setCongested(index int)
	forward(packets int)
	enqueue(packets int, now int64)
}

// intake reads from a lane. It forwards one batch at once, or reads ahead into the worker's queue, which chooses among the
// flows.
func (w *worker) intake(l *fq.Lane, r batchReader) error {
	now := w.env.now()
	for packets, bytes := 0, 0; packets < aheadPackets && bytes < aheadBytes; {
		queueing := w.trigger.On(now) && w.queue.HasRoom(l)
		if !queueing && !l.Empty() { // the queued packets go first
			w.unread = true
			break
		}
		b, err := r.read()
		if b.packets == 0 {
			return err
		}
		w.trigger.Backlog(now, l, b.more())
		keepsUp := !b.more() && w.queue.Empty() && (fq.IsSmall(b.bytes) || w.throttle.Hold(now) == 0)
		if !queueing || keepsUp {
			full := b.more() && !fq.IsSmall(b.longest)
			w.full = w.full || full
			if w.queue.Bypass(now, l, b.bytes, full) {
				r.setCongested(b.largest)
			}
			r.forward(b.packets)
			break
		}
		r.enqueue(b.packets, now)
		if !b.more() {
			break
		}
		packets, bytes = packets+b.packets, bytes+b.bytes
	}
	return nil
}
