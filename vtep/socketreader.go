package vtep

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/internal/fq"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/sched"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// receiver is an *underlay.Receiver or an *underlay.Inbox.
type receiver interface {
	FD() int
	Receive([]forward.Received) (int, error)
	Buffer(i int) *[]byte
}

// socketReader is the ingress half: it receives from one socket, or from the TLS connections, and writes to the TAPs.
type socketReader struct {
	w        *worker
	local    netip.Addr // invalid = it reads the TLS connections
	receiver receiver
	ingress  *forward.Ingress
	lane     fq.Lane
	epoch    tables.Epoch // when the socket was last seen empty
	notified [256]int64   // second of the last key notice, from 1; indexed by the last byte of the host's address
}

func (w *worker) newReader(local netip.Addr, r receiver, class *fq.Class) *socketReader {
	in := &socketReader{
		w: w, local: local, receiver: r,
		ingress: forward.NewIngress(w.env.tables, &w.env.counters.drops, w.env.counters.samples, forward.Options{
			Worker: w.index, Port: w.env.vxlanPort, Arena: w.arena, Backlog: w.backlog, MaxSegments: underlay.MaxSegments,
		}),
	}
	in.lane = fq.Lane{Class: class, Forward: in.forwardQueued}
	in.noteEpoch()
	return in
}

// noteEpoch enters the current epoch if the socket and its lane are empty. A waiting datagram may have passed older firewall rules.
func (in *socketReader) noteEpoch() {
	if now := in.w.env.fast.Epoch(); now != in.epoch && in.lane.Empty() && !readable(in.FD()) {
		in.epoch = now
	}
}

func (in *socketReader) FD() int { return in.receiver.FD() }

// fromUDP reports whether the kernel has seen the datagrams as such. Otherwise they say nothing about its firewall and offloads.
func (in *socketReader) fromUDP() bool { return in.local.IsValid() }

func (in *socketReader) handle() error { return in.w.intake(&in.lane, in) }

func (in *socketReader) read() (batch, error) {
	k, err := in.receiver.Receive(in.w.buffers)
	if err != nil && err != unix.EAGAIN {
		// Asynchronous socket errors, such as ICMP errors, are not fatal.
		in.w.env.log.Debug("cannot receive from the underlay", "error", err)
	}
	var b batch
	for i := range in.w.buffers[:k] {
		b.add(len(in.w.buffers[i].Data))
	}
	if in.fromUDP() {
		in.w.env.port.TakeSegmentSizes(in.w.buffers[:k])
	}
	return b, nil
}

func (in *socketReader) setCongested(i int) { in.w.buffers[i].Congested = true }

func (in *socketReader) enqueue(packets int, now int64) {
	for i := range packets {
		in.w.queue.PushDatagram(&in.lane, &in.w.buffers[i], in.receiver.Buffer(i), now)
	}
}

func (in *socketReader) forwardQueued(packets []*fq.Packet) {
	for i, p := range packets {
		in.w.buffers[i] = p.Datagram
	}
	in.forward(len(packets))
}

// forward handles the first buffers of the worker's batch.
func (in *socketReader) forward(packets int) {
	env, buffers := in.w.env, in.w.buffers[:packets]
	for i := range buffers {
		in.w.count(len(buffers[i].Data))
	}
	if !fq.IsSmall(in.w.moved) {
		in.w.sendCollected() // small frames do not wait for bulk traffic
	}
	in.ingress.Process(buffers, env.now())
	env.counters.byWorker[in.w.index].Add(uint64(in.ingress.Datagrams))
	for _, s := range in.ingress.Moved {
		if n := in.w.networks[s.Net]; n != nil {
			n.fast.Tables.Moved(s.MAC) // before a reply is sent
		}
	}
	for i := range in.ingress.Probes {
		in.receivedProbe(&in.ingress.Probes[i])
	}
	for i := range in.ingress.UnknownKeys {
		in.unknownKey(&in.ingress.UnknownKeys[i])
	}
	for i := range in.ingress.ReplayedKeys {
		in.replayedKey(&in.ingress.ReplayedKeys[i])
	}
	in.relay()
	in.deliver()
	in.w.findRequests(in.ingress.Deliveries, env.now())
	if in.fromUDP() {
		env.fast.Arrived(buffers, in.epoch)
	}
	in.noteEpoch()
	in.sendICMPErrors()
}

// sendICMPErrors sends the ICMP errors for the last batch. That resets the worker's arena, so it comes after all use of the batch.
func (in *socketReader) sendICMPErrors() {
	for _, r := range in.ingress.ICMPErrors {
		sender := in.w.senderOf(in.w.networks[r.Net])
		sender.send(func() { sender.egress.Process([]frame.Frame{r.Frame}, in.w.env.now()) })
	}
}

// receivedProbe passes a path probe to the prober.
func (in *socketReader) receivedProbe(p *forward.ProbeDatagram) {
	if in.w.env.prober == nil {
		return
	}
	size := len(p.Payload) + header.UDPLen + header.IPv4MinLen
	if in.local.Is6() {
		size += header.IPv6Len - header.IPv4MinLen
	}
	from := pathmtu.Source{Addr: p.Remote, Port: p.Port, Relay: p.Relay, TLS: !in.fromUDP()}
	in.w.env.prober.ReceiveFrom(in.local, from, p.Payload, size)
}

// relay sends the datagrams of the last batch that are for other nodes.
func (in *socketReader) relay() {
	if len(in.ingress.Relays) == 0 {
		return
	}
	sockets := in.w.env.sockets
	sending := &sockets.sending[in.w.index]
	sending.Lock()
	defer sending.Unlock()
	in.w.sender.Send(in.ingress.Relays, in.ingress.RelayPieces, sockets.dests, in)
}

// Report implements underlay.Reporter for relay.
func (in *socketReader) Report(s *forward.Send, datagrams, _ int, outcome forward.DropReason) {
	in.ingress.ReportRelayed(s, datagrams, outcome)
}

// deliver writes the last batch to the TAPs.
func (in *socketReader) deliver() {
	var readers sched.Yielder
	for i := range in.ingress.Deliveries {
		d := &in.ingress.Deliveries[i]
		n := in.w.networks[d.Net]
		for j := range d.Items {
			in.ingress.Report(d.Net, &d.Items[j], n.write(in.w.index, &d.Items[j]))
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
		in.ingress.Retry(min(left, batchSize), in.w.env.now(), last)
		in.deliver()
		in.sendICMPErrors()
	}
}

// icmpErrors reads the ICMP errors for datagrams that the fast path sent from a socket's port.
type icmpErrors struct{ underlay.Source }

func (c icmpErrors) handle() error {
	c.Hear()
	return nil
}

// write writes item to the TAP of n. A worker always uses the same queue, so flows stay in order.
func (n *network) write(worker int, item *gro.Item) forward.DropReason {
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
		n.log.Warn("the kernel refused a frame at the TAP; counting further ones as tap_rejected",
			"network", n.cfg.Name, "device", n.cfg.Device, "error", err)
	})
	return forward.TAPRejected
}
