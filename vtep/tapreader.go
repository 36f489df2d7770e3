package vtep

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/fq"
	"github.com/overlayd/overlayd/vtep/tap"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// tapReader is the egress half: it reads one queue of a TAP and sends to the underlay.
type tapReader struct {
	w      *worker
	n      *network
	queue  tap.Queue
	egress *forward.Egress
	lane   fq.Lane
	large  bool         // the last batch had GSO packets
	single bool         // the last batch is one frame in w.spare
	epoch  tables.Epoch // at the start of the current send
}

func (w *worker) newTAPReader(n *network, q tap.Queue, class *fq.Class) *tapReader {
	if n.fwd.Sealed && w.sealer == nil {
		w.sealer = forward.NewSealer(w.index)
	}
	o := &tapReader{
		w: w, n: n, queue: q,
		egress: forward.NewEgress(w.env.tables, n.fwd, w.env.counters.samples, forward.Options{
			Port: w.env.vxlanPort, Buckets: w.env.features.buckets(), MaxSegments: underlay.MaxSegments, Arena: w.arena, Backlog: w.backlog,
			Sealer: w.sealer, Scratch: w.scratch,
		}),
	}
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
	env, frames := o.w.env, o.w.frames[:packets]
	for i := range frames {
		o.w.count(len(frames[i].Buf))
	}
	o.send(func() { o.egress.Process(frames, env.now()) })
	if o.n.fast.Tables != nil {
		env.fast.Left(frames)
	}
}

// send calls decide, then passes the resulting datagrams and replies to the kernel.
func (o *tapReader) send(decide func()) {
	env, e := o.w.env, o.egress
	env.sockets.mu.RLock()
	decide()
	o.epoch = env.fast.Epoch()
	for more := true; more; more = e.Seal() {
		if len(e.Sends) > 0 {
			o.w.sender.Send(e.Sends, e.Pieces, env.sockets.dests, o)
		}
	}
	env.sockets.mu.RUnlock()
	for i := range e.Answers {
		outcome := o.n.write(o.w.index, &gro.Item{Pieces: e.Answers[i : i+1]})
		e.ReportAnswer(e.Answers[i], outcome)
	}
}

// Report implements underlay.Reporter.
func (o *tapReader) Report(s *forward.Send, frames, bytes int, outcome forward.DropReason) {
	o.egress.Report(s, frames, bytes, outcome)
	if outcome == forward.NotDropped {
		o.n.fast.Tables.Sent(s.VTEP, o.epoch)
	}
}

// retry processes the backlogged frames again. If last is set, unresolved frames are dropped.
func (o *tapReader) retry(last bool) {
	for left := o.egress.Waiting(); left > 0; left -= batchSize {
		o.send(func() { o.egress.Retry(min(left, batchSize), o.w.env.now(), last) })
	}
}
