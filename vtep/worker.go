package vtep

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/poll"
	"github.com/overlayd/overlayd/vtep/sched"
	"github.com/overlayd/overlayd/vtep/tap"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// bulk is the number of bytes per round from which a worker polls instead of sleeping. It is less than one superframe
// of a fast flow, and more than a round of small frames.
const bulk = 16 << 10

// batchSize is how many frames or buffers a worker takes at once.
const batchSize = underlay.MaxSegments

// source is one descriptor that a worker reads: the queue of a TAP, or a receiving socket.
type source interface {
	FD() int
	// handle handles one batch. The descriptor can be read from, or has an error to report.
	handle() error
}

// worker forwards the traffic of its share of the descriptors. It reads one batch from each ready descriptor in turn,
// so none starves. docs/adr/0002-workers-wait-in-epoll.md explains why both directions share one worker.
type worker struct {
	v        *VTEP
	index    int
	set      *poll.Set
	sources  map[int]source // by descriptor
	networks map[*forward.Network]*network
	shares   []*share // of the networks that had frames in this round
	frames   []frame.Frame
	buffers  []forward.Received
	sender   *underlay.Sender
	scratch  *forward.Scratch
	arena    *gso.Arena      // headers and train payloads of the current batch
	sealer   *forward.Sealer // nil until there is an encrypted network
	backlog  *forward.Backlog
	waits    waits
	moved    int // bytes read in this round
	read     int // frames or receive buffers read in this round
	bulk     int // polling threshold; see the constant bulk
	pace     sched.Pace
	done     chan struct{} // closed when run returns

	mu      sync.Mutex
	pending []func() error // run by the worker between rounds
	stop    bool
	ended   bool // the worker must not be woken
}

func newWorker(v *VTEP, index int) (*worker, error) {
	set, err := poll.NewSet(v.cfg.BusyPoll)
	if err != nil {
		return nil, err
	}
	limit := bulk
	if !v.features.on(FeatureBulkPoll) {
		limit = math.MaxInt
	}
	return &worker{
		v: v, index: index, set: set, bulk: limit,
		sources:  map[int]source{},
		networks: map[*forward.Network]*network{},
		frames:   make([]frame.Frame, batchSize),
		buffers:  make([]forward.Received, batchSize),
		sender:   underlay.NewSender(),
		scratch:  forward.NewScratch(),
		arena:    forward.NewArena(),
		backlog:  forward.NewBacklog(),
		done:     make(chan struct{}),
	}, nil
}

func (w *worker) add(s source) error {
	w.sources[s.FD()] = s
	return w.set.Add(s.FD())
}

func (w *worker) remove(fd int) error {
	delete(w.sources, fd)
	return w.set.Remove(fd)
}

// do queues f for the worker to call between rounds.
func (w *worker) do(f func() error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.ended {
		w.pending = append(w.pending, f)
		w.set.Wake()
	}
}

// halt makes run return.
func (w *worker) halt() {
	w.mu.Lock()
	w.stop = true
	w.mu.Unlock()
	w.set.Wake()
}

// run is the worker loop. It returns nil after halt, or a fatal error.
func (w *worker) run() error {
	defer close(w.done)
	defer w.end()
	preferred := w.raisePriority()
	for {
		ready, woken, err := w.set.Wait(w.moved >= w.bulk)
		if err != nil {
			return err
		}
		if woken {
			w.mu.Lock()
			stop, pending := w.stop, w.pending
			w.pending = nil
			w.mu.Unlock()
			for _, f := range pending {
				if err := f(); err != nil {
					return err
				}
			}
			if stop {
				return nil
			}
		}
		w.retry() // before newer frames, to keep their order
		if err := w.round(ready); err != nil {
			return err
		}
		w.await()
		if preferred && w.pace.Note(w.v.now(), w.read, w.moved) {
			_ = sched.SetPatient(w.pace.Patient()) // best effort; it only affects performance
		}
	}
}

// raisePriority raises the worker's scheduling priority if the feature is on, and reports success. The worker is then locked
// to its thread, which exits with it.
func (w *worker) raisePriority() bool {
	if !w.v.features.on(FeaturePrecedence) {
		return false
	}
	runtime.LockOSThread()
	if err := sched.PreferThread(); err != nil {
		runtime.UnlockOSThread()
		w.v.features.missing(FeaturePrecedence, err)
		return false
	}
	return true
}

// round reads one batch from each ready descriptor. Networks with fewer busy queues then get extra turns, so a
// network's share does not depend on how many queues its flows use.
func (w *worker) round(ready []int) error {
	w.shares, w.moved, w.read = w.shares[:0], 0, 0
	most := 0
	for _, fd := range ready {
		s := w.sources[fd]
		if s == nil { // removed by a pending function
			continue
		}
		if err := s.handle(); err != nil {
			return err
		}
		if o, ok := s.(*tapReader); ok && w.sources[fd] == s { // the TAP still exists
			most = max(most, w.note(o))
		}
	}
	for _, s := range w.shares {
		if err := s.makeUp(most); err != nil {
			return err
		}
	}
	return nil
}

// note marks o as busy in this round, and returns the number of busy queues in its network.
func (w *worker) note(o *tapReader) int {
	s := o.share
	if len(s.busy) == 0 {
		w.shares = append(w.shares, s)
	}
	s.busy = append(s.busy, o)
	return len(s.busy)
}

// share tracks one network's turns in a round. It belongs to the worker.
type share struct {
	busy []*tapReader // queues that had frames in this round
}

// makeUp gives the network extra turns, up to a total of most, while it has frames.
func (s *share) makeUp(most int) error {
	for owed := most - len(s.busy); owed > 0 && len(s.busy) > 0; {
		i := owed % len(s.busy)
		if o := s.busy[i]; o.w.sources[o.FD()] != o || !o.waiting() {
			s.busy = slices.Delete(s.busy, i, i+1)
			continue
		}
		if err := s.busy[i].handle(); err != nil {
			return err
		}
		owed--
	}
	s.busy = s.busy[:0]
	return nil
}

// serve registers n with the worker, which then writes to the TAP and reads its share of the queues.
func (w *worker) serve(n *network) error {
	w.networks[n.fwd] = n
	p := n.tap.Load()
	if p == nil {
		return nil
	}
	s := new(share)
	for i, q := range p.Queues {
		if (p.first+i)%w.v.cfg.Queues != w.index {
			continue
		}
		if err := w.add(w.newTAPReader(n, q, s)); err != nil {
			return err
		}
	}
	return nil
}

// listen starts receiving on e.
func (w *worker) listen(e *underlay.Endpoint) error {
	for i := w.index; i < len(e.Receivers); i += w.v.cfg.Queues {
		if err := w.add(w.newSocketReader(e, i)); err != nil {
			return err
		}
	}
	if w.index == 0 && w.v.fast != nil {
		for _, s := range e.SourceSockets() {
			if err := w.add(icmpErrors{s}); err != nil {
				return err
			}
		}
	}
	return nil
}

// stopListening stops receiving on e.
func (w *worker) stopListening(e *underlay.Endpoint) error {
	var errs []error
	if w.index == 0 && w.v.fast != nil {
		for _, s := range e.SourceSockets() {
			errs = append(errs, w.remove(s.FD()))
		}
	}
	for i := w.index; i < len(e.Receivers); i += w.v.cfg.Queues {
		if in, ok := w.sources[e.Receivers[i].FD()].(*socketReader); ok {
			in.retry(true)
		}
		errs = append(errs, w.remove(e.Receivers[i].FD()))
	}
	return errors.Join(errs...)
}

// leave drains the TAP of n and unregisters the network. The interface is down, so no new frames arrive.
func (w *worker) leave(n *network) error {
	defer delete(w.networks, n.fwd)
	return w.unplug(n)
}

// unplug drains the TAP of n and stops reading it.
func (w *worker) unplug(n *network) error {
	clear(w.shares[:cap(w.shares)]) // stale pointers would keep the network in memory
	var errs []error
	for fd, s := range w.sources {
		if o, ok := s.(*tapReader); ok && o.n == n {
			o.drain()
			o.retry(true)
			errs = append(errs, w.remove(fd))
		}
	}
	return errors.Join(errs...)
}

// tapReader is the egress half: it reads one queue of a TAP and sends to the underlay.
type tapReader struct {
	w      *worker
	n      *network
	queue  tap.Queue
	egress *forward.Egress
	share  *share       // shared by the network's queues
	epoch  tables.Epoch // at the start of the current send
}

func (w *worker) newTAPReader(n *network, q tap.Queue, s *share) *tapReader {
	if n.fwd.Sealed && w.sealer == nil {
		w.sealer = forward.NewSealer(w.index)
	}
	return &tapReader{
		w: w, n: n, queue: q, share: s,
		egress: forward.NewEgress(w.v.tables, n.fwd, w.v.samples, forward.Options{
			Port: w.v.cfg.Underlay.Port, Buckets: w.v.buckets(), MaxSegments: underlay.MaxSegments, Arena: w.arena, Backlog: w.backlog,
			Sealer: w.sealer, Scratch: w.scratch,
		}),
	}
}

func (o *tapReader) FD() int { return o.queue.FD() }

func (o *tapReader) handle() error {
	_, err := o.batch()
	if err == nil || o.n.sandbox == nil {
		return err
	}
	// overlayd owns every device in a sandbox, so reconcile recreates the TAP.
	o.n.lost.Store(true)
	o.w.v.log.Warn("lost a TAP; will create it again", "network", o.n.cfg.Name, "error", err)
	return o.w.remove(o.FD())
}

// waiting reports whether the queue has a frame. It polls, because a read on the water backend would block.
func (o *tapReader) waiting() bool { return readable(o.FD()) }

func readable(fd int) bool {
	ready := [1]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(ready[:], 0)
	return err == nil && n > 0 && ready[0].Revents&unix.POLLIN != 0
}

// drain forwards the queued frames. It is bounded in case the queue keeps filling.
func (o *tapReader) drain() {
	for range 2 * queueLength / batchSize {
		if !o.waiting() {
			return
		}
		if k, err := o.batch(); err != nil || k == 0 {
			return
		}
	}
}

// batch handles one batch of frames and returns how many there were.
func (o *tapReader) batch() (int, error) {
	v, e := o.w.v, o.egress
	k, err := o.queue.Read(o.w.frames)
	if err == unix.EAGAIN {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("network %s: reading from TAP %s, which may have been deleted: %w", o.n.cfg.Name, o.n.cfg.Device, err)
	}
	o.w.read += k
	for i := range o.w.frames[:k] {
		o.w.moved += len(o.w.frames[i].Buf)
	}
	o.send(func() { e.Process(o.w.frames[:k], v.now()) })
	if o.n.fast.Tables != nil {
		v.fast.Left(o.w.frames[:k])
	}
	return k, nil
}

// send calls decide, then passes the resulting datagrams and replies to the kernel.
func (o *tapReader) send(decide func()) {
	v, e := o.w.v, o.egress
	v.sendMu.RLock()
	decide()
	o.epoch = v.fast.Epoch()
	for more := true; more; more = e.Seal() {
		if len(e.Sends) > 0 {
			o.w.sender.Send(e.Sends, e.Pieces, v.dests, o)
		}
	}
	v.sendMu.RUnlock()
	for i := range e.Answers {
		outcome := v.write(o.n, o.w.index, &gro.Item{Pieces: e.Answers[i : i+1]})
		e.ReportAnswer(e.Answers[i], outcome)
	}
}

// Report implements underlay.Reporter.
func (o *tapReader) Report(s *forward.Send, frames, bytes int, outcome forward.DropReason) {
	if o.egress.Report(s, frames, bytes, outcome); outcome == forward.NotDropped {
		o.n.fast.Tables.Sent(s.VTEP, o.epoch)
	}
}

// retry processes the backlogged frames again. If last is set, unresolved frames are dropped.
func (o *tapReader) retry(last bool) {
	for left := o.egress.Waiting(); left > 0; left -= batchSize {
		o.send(func() { o.egress.Retry(min(left, batchSize), o.w.v.now(), last) })
	}
}

// socketReader is the ingress half: it receives from one socket and writes to the TAPs.
type socketReader struct {
	w        *worker
	local    netip.Addr
	receiver *underlay.Receiver
	ingress  *forward.Ingress
	epoch    tables.Epoch // when the socket was last seen empty
	notified [256]int64   // second of the last key notice, from 1; indexed by the last byte of the host's address
}

func (w *worker) newSocketReader(e *underlay.Endpoint, i int) *socketReader {
	in := &socketReader{
		w: w, local: e.Local, receiver: e.Receivers[i],
		ingress: forward.NewIngress(w.v.tables, &w.v.drops, w.v.samples, forward.Options{Port: w.v.cfg.Underlay.Port, Arena: w.arena, Backlog: w.backlog}),
	}
	in.noteEpoch()
	return in
}

// noteEpoch enters the current epoch if the socket is empty. A waiting datagram may have passed older firewall rules.
func (in *socketReader) noteEpoch() {
	if now := in.w.v.fast.Epoch(); now != in.epoch && !readable(in.FD()) {
		in.epoch = now
	}
}

// noteEpoch makes the workers check their sockets, so that the next datagram can earn a lease. workers may be nil.
func noteEpoch(workers *[]*worker) {
	if workers == nil {
		return
	}
	for _, w := range *workers {
		w.do(func() error {
			for _, s := range w.sources {
				if in, ok := s.(*socketReader); ok {
					in.noteEpoch()
				}
			}
			return nil
		})
	}
}

func (in *socketReader) FD() int { return in.receiver.FD() }

func (in *socketReader) handle() error {
	v := in.w.v
	k, err := in.receiver.Receive(in.w.buffers)
	if err == unix.EAGAIN {
		return nil
	}
	if err != nil {
		// Asynchronous socket errors, such as ICMP errors, are not fatal.
		v.log.Debug("cannot receive from the underlay", "error", err)
		return nil
	}
	in.w.read += k
	for i := range in.w.buffers[:k] {
		in.w.moved += len(in.w.buffers[i].Data)
	}
	v.port.TakeSegmentSizes(in.w.buffers[:k])
	in.ingress.Process(in.w.buffers[:k], v.now())
	v.received.Add(uint64(in.ingress.Datagrams))
	for _, s := range in.ingress.Moved {
		if n := in.w.networks[s.Net]; n != nil {
			n.fast.Tables.Moved(s.MAC) // before a reply is sent
		}
	}
	for i := range in.ingress.Probes {
		v.receivedProbe(in.local, in.ingress.Probes[i].Remote, in.ingress.Probes[i].Payload)
	}
	for i := range in.ingress.UnknownKeys {
		in.unknownKey(&in.ingress.UnknownKeys[i])
	}
	for i := range in.ingress.ReplayedKeys {
		in.replayedKey(&in.ingress.ReplayedKeys[i])
	}
	in.deliver()
	v.fast.Arrived(in.w.buffers[:k], in.epoch)
	in.noteEpoch()
	return nil
}

// deliver writes the last batch to the TAPs.
func (in *socketReader) deliver() {
	var readers sched.Yielder
	for i := range in.ingress.Deliveries {
		d := &in.ingress.Deliveries[i]
		n := in.w.networks[d.Net]
		for j := range d.Items {
			in.ingress.Report(d.Net, &d.Items[j], in.w.v.write(n, in.w.index, &d.Items[j]))
			// On other networks, programs with small buffers get their datagrams by the fast path.
			if d.Net.Sealed && d.Items[j].Offload.GSOType == header.GSOUDPL4 {
				readers.Delivered(d.Items[j].Frames)
			}
		}
	}
}

// retry processes the backlogged datagrams again. If last is set, unresolved datagrams are dropped.
func (in *socketReader) retry(last bool) {
	for left := in.ingress.Waiting(); left > 0; left -= batchSize {
		in.ingress.Retry(min(left, batchSize), in.w.v.now(), last)
		in.deliver()
	}
}

// icmpErrors reads the ICMP errors for datagrams that the fast path sent from a socket's port.
type icmpErrors struct{ underlay.Source }

func (c icmpErrors) handle() error {
	c.Hear()
	return nil
}

// write writes item to the TAP of n. A worker always uses the same queue, so flows stay in order.
func (v *VTEP) write(n *network, worker int, item *gro.Item) forward.DropReason {
	p := n.tap.Load()
	if p == nil {
		return forward.TAPDown
	}
	q := worker % len(p.Queues)
	p.writing[q].Lock()
	err := p.Queues[q].Write(&item.Offload, item.Pieces)
	p.writing[q].Unlock()
	switch {
	case err == nil:
		return forward.NotDropped
	case errors.Is(err, unix.EIO):
		return forward.TAPDown
	case errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.ENOMEM), errors.Is(err, unix.EAGAIN):
		return forward.TAPFull
	}
	n.refused.Do(func() {
		v.log.Warn("the kernel refused a frame at the TAP; counting further ones as tap_rejected",
			"network", n.cfg.Name, "device", n.cfg.Device, "error", err)
	})
	return forward.TAPRejected
}
