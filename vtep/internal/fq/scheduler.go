package fq

import "github.com/overlayd/overlayd/dataplane/addr"

const (
	// Quantum is the cost of one turn: a GSO packet of 64 KB, or about 60 small packets.
	Quantum = 56 << 10
	// packetCost is the work for a packet without its bytes.
	packetCost = 896
	// smallPacket is the length up to which a packet can start a sparse flow. It admits a jumbo frame.
	smallPacket = 10 << 10
	// usualFrame estimates the wire frames in a number of bytes.
	usualFrame = 1500
	// maxBatch is the most packets that Serve passes to a lane at once.
	maxBatch = 63
	// flowsPerClass is the number of hash buckets.
	flowsPerClass = 256
	// laneLimit and totalLimit bound the buffers in use, in bytes. A batch may exceed them.
	laneLimit  = 2 << 20
	totalLimit = 8 << 20
)

// Class is a set of lanes that share one turn. The zero value is ready for use with one Scheduler.
type Class struct {
	VNI addr.VNI // of a network; 0 = the lanes are sockets

	ring  ring[flow]
	bands [2]band
	flows *[flowsPerClass]flow // nil until the class is first congested
}

// band is the sparse or the bulk flows of a class. It is in the Scheduler's ring while there are any.
type band struct {
	member member[band]
	class  *Class
	kind   int
	active bool
}

// Lane is a queue of the kernel from which a worker reads.
type Lane struct {
	Class *Class
	// Forward handles dequeued packets, which are valid until it returns. It must not call the Scheduler.
	Forward func(batch []*Packet)

	held   int    // bytes of buffers
	codel  codel  // for packets that are not queued
	polled uint64 // Scheduler.polls at the last of those
}

// Empty reports whether the Scheduler holds no packet of l.
func (l *Lane) Empty() bool { return l.held == 0 }

// flow is a FIFO of packets.
type flow struct {
	member     member[flow]
	head, tail *Packet
	codel      codel
	owed       bool // a signal waits for the next large packet
}

// congested reports whether p, which has just left f, is to signal congestion. A request may share the hash or the outer port
// of a transfer, and its loss would cost a timeout. So a large packet behind it gets the signal.
func (f *flow) congested(now int64, p *Packet) bool {
	due := f.codel.signal(now, now-p.at >= target && f.head != nil, p.frames, interval) || f.owed
	f.owed = due && IsSmall(p.length) && !IsSmall(f.tail.length)
	return due && !f.owed
}

// Scheduler holds the packets that a worker has read and not yet forwarded. The zero value is ready for use.
type Scheduler struct {
	// NoSignals turns CoDel off.
	NoSignals bool

	ring   ring[band]
	held   int // bytes of buffers
	polls  uint64
	unused pool
	batch  [maxBatch]*Packet
}

// Empty reports whether s holds no packet.
func (s *Scheduler) Empty() bool { return s.held == 0 }

// HasRoom reports whether the next batch of l may be pushed. Otherwise the caller leaves it in the kernel, or forwards it at
// once if l is empty.
func (s *Scheduler) HasRoom(l *Lane) bool { return l.held < laneLimit && s.held < totalLimit }

// IsSmall reports whether packets of this total length take so little time that they need not wait for their turn.
func IsSmall(bytes int) bool { return bytes <= smallPacket }

// Polled records that the worker has polled its lanes. A lane that it does not read next was empty.
func (s *Scheduler) Polled() { s.polls++ }

// Bypass records a batch of l that is forwarded without queueing, and reports whether to set Congested on its largest packet.
// The kernel does not tell how long the batch waited. So a lane counts as congested while each poll finds a full batch with large
// packets in it, which full reports.
func (s *Scheduler) Bypass(now int64, l *Lane, bytes int, full bool) bool {
	late := full && l.polled+1 == s.polls
	l.polled = s.polls
	return !s.NoSignals && l.codel.signal(now, late, bytes/usualFrame, bypassInterval)
}

func (s *Scheduler) push(l *Lane, p *Packet, hash uint32, now int64) {
	p.lane, p.at = l, now
	l.held += bufferSizes[p.size]
	s.held += bufferSizes[p.size]
	c := l.Class
	if c.flows == nil {
		c.flows = new([flowsPerClass]flow)
	}
	f := &c.flows[hash>>16%flowsPerClass] // the low bits select the outer source port
	if f.head != nil {
		f.tail.next, f.tail = p, p
		return
	}
	kind := bulk
	if IsSmall(p.length) {
		kind = sparse
	}
	f.member.owner, f.head, f.tail = f, p, p
	c.ring.enter(&f.member, kind)
	s.activate(c)
}

// activate enters the bands of c that have got flows.
func (s *Scheduler) activate(c *Class) {
	for kind := range c.bands {
		if b := &c.bands[kind]; !b.active && c.ring.lists[kind].len > 0 {
			b.member.owner, b.class, b.kind, b.active = b, c, kind, true
			s.ring.enter(&b.member, kind)
		}
	}
}

// ServeSparse forwards the packets of sparse flows, up to the cost of one Quantum.
func (s *Scheduler) ServeSparse(now int64) { s.serve(sparse, now) }

// ServeBulk forwards other packets up to the cost of one Quantum, and at least one.
func (s *Scheduler) ServeBulk(now int64) { s.serve(bulk, now) }

// Flush forwards all packets.
func (s *Scheduler) Flush(now int64) {
	for !s.Empty() {
		s.ServeSparse(now)
		s.ServeBulk(now)
	}
}

// serve forwards from the bands in one list of the ring. Consecutive packets of a lane make a batch.
func (s *Scheduler) serve(kind int, now int64) {
	batch := s.batch[:0]
	for left := Quantum; left > 0 && s.ring.lists[kind].len > 0; {
		b := s.ring.first(kind)
		c := b.class
		f := c.ring.first(b.kind)
		p := f.head
		cost := packetCost + p.length
		if cost > left && left < Quantum { // a request would wait for two large packets
			break
		}
		if len(batch) == maxBatch || len(batch) > 0 && p.lane != batch[0].lane {
			batch = s.forward(batch)
		}
		f.head = p.next
		congested := !s.NoSignals && f.congested(now, p)
		p.Frame.Congested, p.Datagram.Congested = congested, congested
		c.ring.charge(b.kind, cost, f.head == nil)
		b.active = c.ring.lists[b.kind].len > 0
		s.ring.charge(kind, cost, !b.active)
		s.activate(c)
		batch, left = append(batch, p), left-cost
	}
	if len(batch) > 0 {
		s.forward(batch)
	}
}

// forward passes a batch to its lane, and returns it emptied.
func (s *Scheduler) forward(batch []*Packet) []*Packet {
	lane := batch[0].lane
	for _, p := range batch {
		lane.held -= bufferSizes[p.size]
		s.held -= bufferSizes[p.size]
	}
	lane.Forward(batch)
	for _, p := range batch {
		s.unused.put(p)
	}
	return batch[:0]
}
