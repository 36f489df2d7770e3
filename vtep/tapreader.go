package vtep

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/internal/fq"
	"github.com/overlayd/overlayd/vtep/tap"
)

// tapReader is the egress half: it reads one queue of a TAP and passes the frames to a tapSender.
type tapReader struct {
	w      *worker
	n      *network
	queue  tap.Queue
	sender *tapSender
	lane   fq.Lane
	large  bool // the last batch had GSO packets
	single bool // the last batch is one frame in w.spare
}

func (w *worker) newTAPReader(sender *tapSender, q tap.Queue, class *fq.Class) *tapReader {
	o := &tapReader{w: w, n: sender.n, queue: q, sender: sender}
	o.lane = fq.Lane{Class: class, Forward: o.forwardQueued}
	return o
}

func (o *tapReader) FD() int { return o.queue.FD() }

func (o *tapReader) handle() error {
	err := o.w.intake(&o.lane, o)
	if err == nil || o.n.sandbox == nil {
		return err
	}
	// overlayd owns every device in a sandbox, so reconcile recreates the TAP.
	o.n.lost.Store(true)
	o.w.env.log.Warn("lost a TAP; will create it again", "network", o.n.cfg.Name, "error", err)
	return o.w.remove(o.FD())
}

// waiting reports whether the queue has a frame. It polls, because a read on the water backend would block.
func (o *tapReader) waiting() bool { return readable(o.FD()) }

func readable(fd int) bool {
	ready := [1]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(ready[:], 0)
	return err == nil && n > 0 && ready[0].Revents&unix.POLLIN != 0
}

// drain forwards the frames that wait in the kernel. It is bounded in case the queue keeps filling.
func (o *tapReader) drain() {
	defer o.w.sendCollected()
	for range 2 * queueLength / batchSize {
		if !o.waiting() {
			return
		}
		b, _ := o.read() // a deleted TAP has nothing to drain
		if b.packets == 0 {
			return
		}
		o.forward(b.packets)
	}
}

// read reads a batch. While the lane has a backlog of GSO packets, it reads one into a buffer that the queue can keep.
func (o *tapReader) read() (b batch, err error) {
	w, k := o.w, 1
	o.single = o.large && !o.lane.Empty()
	if o.single {
		if w.spare == nil {
			w.spare = make([]byte, fq.BufferLen)
		}
		err = o.queue.(tap.SingleReader).ReadInto(&w.frames[0], w.spare)
	} else {
		k, err = o.queue.Read(w.frames)
	}
	if err == unix.EAGAIN {
		return batch{}, nil
	}
	if err != nil {
		return batch{}, fmt.Errorf("network %s: reading from TAP %s, which may have been deleted: %w", o.n.cfg.Name, o.n.cfg.Device, err)
	}
	for i := range w.frames[:k] {
		b.add(len(w.frames[i].Buf))
	}
	w.findReply(w.frames[:k])
	_, can := o.queue.(tap.SingleReader)
	o.large, b.cut = can && !fq.IsSmall(b.bytes/k), o.single
	return b, nil
}

func (o *tapReader) setCongested(i int) { o.w.frames[i].Congested = true }

func (o *tapReader) enqueue(packets int, now int64) {
	var own *[]byte
	if o.single {
		own = &o.w.spare
	}
	for i := range packets {
		o.w.queue.PushFrame(&o.lane, &o.w.frames[i], own, now)
	}
}

func (o *tapReader) forwardQueued(packets []*fq.Packet) {
	for i, p := range packets {
		o.w.frames[i] = p.Frame
	}
	o.forward(len(packets))
}

// forward handles the first frames of the worker's batch.
func (o *tapReader) forward(packets int) {
	frames := o.w.frames[:packets]
	for i := range frames {
		o.w.count(len(frames[i].Buf))
	}
	o.sender.submit(frames)
}
