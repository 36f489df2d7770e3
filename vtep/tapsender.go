package vtep

import (
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/underlay"
)

const (
	// collectFrame is the longest frame that is worth a copy, so that it can share a send with the frames of other queues.
	collectFrame = 640
	// collectMemory holds the frames that a worker collects for all its networks.
	collectMemory = batchSize * collectFrame
)

// tapSender sends the frames of one network to the underlay. A worker's readers of that network share it.
type tapSender struct {
	w         *worker
	n         *network
	egress    *forward.Egress
	collected []frame.Frame // copies in w.collected, which wait for the frames of the other queues in the same round
	epoch     tables.Epoch  // at the start of the current send
}

// senderOf returns the worker's sender for n, which it creates at its first use.
func (w *worker) senderOf(n *network) *tapSender {
	if w.tapSenders[n] == nil {
		w.tapSenders[n] = w.newTAPSender(n)
	}
	return w.tapSenders[n]
}

func (w *worker) newTAPSender(n *network) *tapSender {
	if n.fwd.Sealed && w.sealer == nil {
		w.sealer = forward.NewSealer(w.index)
	}
	egress := forward.NewEgress(w.env.tables, n.fwd, w.env.counters.samples, forward.Options{
		Port: w.env.vxlanPort, Buckets: w.env.features.buckets(), MaxSegments: underlay.MaxSegments,
		Worker: w.index, BatchTCP: w.env.features.on(FeatureUDPGSO),
		Arena: w.arena, Backlog: w.backlog, Sealer: w.sealer, Scratch: w.scratch,
	})
	return &tapSender{w: w, n: n, egress: egress}
}

// submit sends the frames, or copies them for worker.sendCollected.
func (o *tapSender) submit(frames []frame.Frame) {
	w := o.w
	if !o.egress.Batches() || !worthCollecting(frames) {
		w.sendCollected() // these may be earlier frames of the same flows
		o.process(frames)
		return
	}
	for _, f := range frames {
		if len(o.collected) == batchSize || len(w.collected)+len(f.Buf) > cap(w.collected) {
			w.sendCollected()
		}
		if len(o.collected) == 0 {
			w.collectors = append(w.collectors, o)
		}
		start := len(w.collected)
		w.collected = append(w.collected, f.Buf...)
		f.Buf = w.collected[start:len(w.collected):len(w.collected)]
		o.collected = append(o.collected, f)
	}
}

// worthCollecting reports whether the frames are small, and leave room for others in a batch.
func worthCollecting(frames []frame.Frame) bool {
	for i := range frames {
		if len(frames[i].Buf) > collectFrame {
			return false
		}
	}
	return len(frames) <= batchSize/2
}

// sendCollected sends the frames that submit has copied. None may remain when the worker waits.
func (w *worker) sendCollected() {
	for _, o := range w.collectors {
		o.process(o.collected)
		o.collected = o.collected[:0]
	}
	clear(w.collectors)
	w.collectors, w.collected = w.collectors[:0], w.collected[:0]
}

// process forwards one batch.
func (o *tapSender) process(frames []frame.Frame) {
	env := o.w.env
	o.send(func() { o.egress.Process(frames, env.now()) })
	if o.n.fast.Tables != nil {
		env.fast.Left(frames)
	}
}

// send calls decide, then passes the resulting datagrams and replies to the kernel.
func (o *tapSender) send(decide func()) {
	env, e := o.w.env, o.egress
	sending := &env.sockets.sending[o.w.index]
	sending.Lock()
	decide()
	o.epoch = env.fast.Epoch()
	for more := true; more; more = e.Seal() {
		if len(e.Sends) > 0 {
			o.w.sender.Send(e.Sends, e.Pieces, env.sockets.dests, o)
		}
	}
	sending.Unlock()
	for i := range e.Answers {
		outcome := o.n.write(o.w.index, &gro.Item{Pieces: e.Answers[i : i+1]})
		e.ReportAnswer(e.Answers[i], outcome)
	}
}

// Report implements underlay.Reporter.
func (o *tapSender) Report(s *forward.Send, frames, bytes int, outcome forward.DropReason) {
	o.egress.Report(s, frames, bytes, outcome)
	if outcome == forward.NotDropped && !o.w.env.sockets.dests[s.VTEP].Connected() { // only UDP has passed the firewall
		o.n.fast.Tables.Sent(s.VTEP, o.epoch)
	}
}

// retry processes the backlogged frames again. If last is set, unresolved frames are dropped.
func (o *tapSender) retry(last bool) {
	for left := o.egress.Waiting(); left > 0; left -= batchSize {
		o.send(func() { o.egress.Retry(min(left, batchSize), o.w.env.now(), last) })
	}
}
