package forward

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gro"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mss"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// Received is what one receive from the underlay delivered: one datagram, or a train of datagrams of
// Stride bytes each (the last may be shorter) that the kernel joined.
//
// Data belongs to the receiver of the batch, who may write to it, until the next receive.
type Received struct {
	From   netip.Addr
	Port   uint16 // from which it came
	Data   []byte
	Stride int   // as the kernel stated it (UDP_GRO), 0 if it stated none
	TOS    uint8 // traffic class of the outer header
	// Segment is the payload of each segment if Data is one datagram with a superframe inside, or 0 if that is not known.
	Segment int

	key *opening // with which Data was sealed, if it has been opened
}

// Delivery is what one batch has for the TAP of one network.
type Delivery struct {
	Net   *Network
	Items []gro.Item
}

// ProbeDatagram is a path probe, or the acknowledgement of one, as package probe describes them.
type ProbeDatagram struct {
	Remote  netip.Addr // outer source, be it that of a known VTEP or not
	Payload []byte     // of the UDP datagram: where it was received
}

// Station is one station of one network.
type Station struct {
	Net *Network
	MAC addr.MAC
}

// sink collects the frames for one network.
type sink struct {
	net  *Network
	gro  *gro.Coalescer
	used bool
	in   struct{ frames, bytes int }
}

// Ingress turns batches of received buffers into items for TAPs. What Deliveries and Probes hold is valid until
// the next Process of any half that has the same arena, as long as the batch is.
type Ingress struct {
	Deliveries []Delivery
	// Probes are the datagrams of the batch that are path probes. They are no frames, and none is dropped here.
	Probes []ProbeDatagram
	// Moved are the stations that were learned, in the last batch, to be behind another VTEP than before.
	Moved []Station
	// UnknownKeys are those under which sealed datagrams came, in the last batch, that this host does not know.
	UnknownKeys []UnknownKey
	// ReplayedKeys are those under which sealed datagrams came a second time, in the last batch.
	ReplayedKeys []ReplayedKey
	// Datagrams counts the datagrams of the last batch.
	Datagrams int

	tables     *Tables
	samples    *Samples
	drops      *Drops // of datagrams that belong to no network
	opt        Options
	sinks      map[addr.VNI]*sink
	last       *sink  // of the frame before, which nearly always is that of this one
	lead       *sink  // that of the datagram before in the same train, if it was delivered as it is, and
	leadHeader uint64 // its VXLAN header
	used       []*sink
	cut        [][]byte
	arena      *gso.Arena
	queue      queue[Received]
	view       *view
	removed    uint64 // view.removals, when sinks were last gone through
	now        int64
	seconds    uint32
	p          frame.Parsed
	from       netip.Addr // outer source of the buffer in hand, and
	vtep       fdb.VTEPID // its number, if
	known      bool       // it has one
	tos        uint8
	sealed     sealedIn
	learned    struct { // what was learned last in this batch, to do it once a train
		mac  addr.MAC
		vtep fdb.VTEPID
		net  *Network
	}
}

// NewIngress makes the ingress half of one worker. Drops that belong to no network are counted in drops.
func NewIngress(t *Tables, drops *Drops, s *Samples, opt Options) *Ingress {
	return &Ingress{
		tables: t, drops: drops, samples: s, opt: opt,
		sinks: make(map[addr.VNI]*sink),
		arena: opt.Arena,
		queue: queue[Received]{backlog: opt.Backlog},
	}
}

// Process decides on everything in the batch at the time now, in nanoseconds of the caller's clock.
func (in *Ingress) Process(batch []Received, now int64) {
	in.begin(now)
	for i := range batch {
		in.receive(&batch[i])
	}
	in.end()
}

// Waiting returns how many datagrams wait for the tables to change.
func (in *Ingress) Waiting() int { return len(in.queue.list) }

// Retry is Process for up to most of the datagrams that wait, oldest first. Those that still cannot be let in wait on,
// behind the others, until their time is over or this is the last time.
func (in *Ingress) Retry(most int, now int64, last bool) {
	in.begin(now)
	in.queue.retry(most, last, in.receive)
	in.end()
}

// begin begins a batch.
func (in *Ingress) begin(now int64) {
	in.view, in.now, in.seconds = in.tables.view.Load(), now, uint32(now/1e9)
	in.Deliveries, in.Probes, in.used, in.cut = in.Deliveries[:0], in.Probes[:0], in.used[:0], in.cut[:0]
	in.Moved, in.UnknownKeys, in.ReplayedKeys = in.Moved[:0], in.UnknownKeys[:0], in.ReplayedKeys[:0]
	in.sealed.last = nil
	in.arena.Reset()
	if in.removed != in.view.removals {
		in.forget()
	}
	in.last, in.learned.net, in.Datagrams, in.known = nil, nil, 0, false
}

// end makes the deliveries of a batch.
func (in *Ingress) end() {
	for _, o := range in.used {
		o.used = false
		o.net.Counters.UnderlayIn.Add(o.in.frames, o.in.bytes)
		o.in.frames, o.in.bytes = 0, 0
		if items := o.gro.Items(); len(items) > 0 {
			in.Deliveries = append(in.Deliveries, Delivery{Net: o.net, Items: items})
		}
	}
}

// forget lets go of the networks that have been removed.
func (in *Ingress) forget() {
	in.removed = in.view.removals
	maps.DeleteFunc(in.sinks, func(vni addr.VNI, o *sink) bool { return in.view.networks[vni] != o.net })
	clear(in.used[:cap(in.used)])
	clear(in.Moved[:cap(in.Moved)])
	clear(in.Deliveries[:cap(in.Deliveries)])
}

// receive tells a train from a superframe and handles each datagram.
func (in *Ingress) receive(r *Received) {
	if r.key != nil {
		in.receiveOpened(r)
		return
	}
	if in.from != r.From {
		in.from = r.From
		in.known = false
	}
	if !in.known {
		if in.vtep, in.known = in.view.byAddr[r.From]; in.known && in.queue.again == nil {
			in.view.vteps[in.vtep].heard.Store(in.now) // once a batch and source
		}
	}
	in.tos, in.lead, in.sealed.lead = r.TOS, nil, nil
	b := r.Data
	if r.Stride <= 0 || r.Stride >= len(b) {
		in.Datagrams++
		in.datagram(b, r.Segment)
		return
	}
	// A kernel VXLAN peer on the same machine hands over whole superframes, and of a UDP one the stated size
	// is that of the inner segments. So the inner lengths decide, never the stride alone.
	const outer = header.VXLANLen
	if len(b) > outer && header.VXLAN(b).ValidVNI() {
		if in.p.Parse(b[outer:]) == frame.Sound && gso.Splittable(b[outer:], &in.p) && outer+in.p.End == len(b) {
			in.Datagrams++
			in.datagram(b, r.Stride)
			return
		}
		// GRO may have joined the inner segments and called the result a train. A station's payload must not become datagrams then.
		if end := outer + statedEnd(b[outer:]); end > r.Stride && end <= len(b) {
			n := (len(b) + r.Stride - 1) / r.Stride
			in.Datagrams += n
			in.dropOuter(VXLANBadTrain, n, b)
			return
		}
	}
	for len(b) > 0 {
		n := min(r.Stride, len(b))
		in.Datagrams++
		if !in.following(b[:n:n]) {
			in.datagram(b[:n:n], 0)
		}
		b = b[n:]
	}
}

// statedEnd returns where the IP packet in the frame f ends by its own header, or 0 if there is none. f need not be sound.
func statedEnd(f []byte) int {
	for ip := header.EthernetLen; ip+6 <= len(f); ip += header.VLANLen {
		switch binary.BigEndian.Uint16(f[ip-2:]) {
		case header.EtherTypeVLAN, header.EtherTypeQinQ:
		case header.EtherTypeIPv4:
			return ip + int(binary.BigEndian.Uint16(f[ip+2:]))
		case header.EtherTypeIPv6:
			return ip + header.IPv6Len + int(binary.BigEndian.Uint16(f[ip+4:]))
		default:
			return 0
		}
	}
	return 0
}

// following takes the datagram b if it is like the last of the same train that was delivered, but for where its frame is in
// its flow. All that is decided here depends on what is the same, and so need not be decided again. It reports
// whether it has.
func (in *Ingress) following(b []byte) bool {
	const outer = header.VXLANLen
	o := in.lead
	if o == nil || len(b) < outer || binary.BigEndian.Uint64(b) != in.leadHeader || !o.gro.Continue(b[outer:]) {
		return false
	}
	o.in.frames++
	o.in.bytes += len(b) - outer
	return true
}

// datagram handles one VXLAN datagram. size is the segment size of the superframe in it, if it is known.
func (in *Ingress) datagram(b []byte, size int) {
	v := header.VXLAN(b)
	if len(b) < header.VXLANLen+header.EthernetLen || !v.ValidVNI() {
		in.noFrame(b)
		return
	}
	o := in.sink(v.VNI())
	if o == nil {
		if probe.IsFrame(b) && in.sealed.key == nil {
			in.Probes = append(in.Probes, ProbeDatagram{Remote: in.from, Payload: b[:len(b):len(b)]})
			return
		}
		in.dropOuter(VNIUnknown, 1, b)
		return
	}
	f := b[header.VXLANLen:]
	fault := in.p.Parse(f)
	frames, bytes, stride := 1, len(f), size
	if fault == frame.Sound {
		if size = superSize(f, &in.p, size, o.net); size != 0 {
			payload := gso.Payload(&in.p)
			frames = gso.Segments(payload, size)
			bytes = frames*int(in.p.PayloadOff) + payload
		}
	}
	reason, sum := in.check(o.net, f, fault)
	if reason != NotDropped && fault == frame.Sound && o.net.Isolate && in.hold(reason, b, stride) {
		return
	}
	o.in.frames += frames
	o.in.bytes += bytes
	if reason != NotDropped {
		in.drop(o.net, reason, frames, b)
		return
	}
	if in.p.TCPFlags&header.TCPSyn != 0 {
		in.clamp(o.net, f, sum)
	}
	in.deliver(o, b, size, sum)
}

// hold keeps the datagram b, with the frame in hand, if it may be refused only because this host has not been told yet of a
// station, or of the host that it is on.
func (in *Ingress) hold(reason DropReason, b []byte, stride int) bool {
	switch reason {
	case VTEPUnknown, SourceMACUnknown, SourceSpoofed, SourceIPSpoofed, ARPSpoofed, NDSpoofed, DestinationUnknown:
	default:
		return false
	}
	q := in.queue.backlog
	if q == nil {
		return false
	}
	var from heldSource
	if in.known {
		from = q.stationOf(in.vtep, header.Ethernet(b[header.VXLANLen:]).Src())
	} else {
		from = q.strangerAt(in.from)
	}
	return in.queue.hold(in.now, from, len(b), func() Received {
		q.Wanted = true
		return Received{From: in.from, Data: slices.Clone(b), Stride: stride, TOS: in.tos, key: in.sealed.key}
	})
}

// noFrame handles a datagram that is not VXLAN as RFC 7348 has it.
func (in *Ingress) noFrame(b []byte) {
	switch {
	case in.sealed.key != nil: // only frames are sealed
		in.dropOuter(VXLANBadFlags, 1, b)
	case seal.Is(b):
		in.open(b)
	case probe.Is(b):
		in.Probes = append(in.Probes, ProbeDatagram{Remote: in.from, Payload: b[:len(b):len(b)]})
	case len(b) < header.VXLANLen+header.EthernetLen:
		in.dropOuter(VXLANTruncated, 1, b)
	default:
		in.dropOuter(VXLANBadFlags, 1, b)
	}
}

// clamp lowers the MSS of the SYN f, so that the station here that it is for sends nothing that would not get back to
// the VTEP in hand.
func (in *Ingress) clamp(n *Network, f []byte, sum gso.Checksum) {
	most := n.mostMSS(&in.p, n.room(&in.view.vteps[in.vtep]))
	if mss.Clamp(f[in.p.L4Off:in.p.PayloadOff], most, sum == gso.Partial) {
		n.Counters.MSSClamped.Add(1)
	}
}

// superSize returns the segment size of f if it is a superframe, or 0. Without a stated size, a TCP segment
// that is larger than the network's MTU is one; it gets the largest segments that the MTU admits.
func superSize(f []byte, p *frame.Parsed, stated int, n *Network) int {
	if !gso.Splittable(f, p) {
		return 0
	}
	payload := gso.Payload(p)
	valid := stated > 0 && stated < payload && gso.Segments(payload, stated) <= gso.MaxSegments
	room := int(n.MTU()) - int(p.PayloadOff-p.L3Off)
	switch tcp := p.Proto == header.ProtoTCP; {
	case valid && (!tcp || stated <= room):
		return stated
	case tcp && room > 0 && payload > room:
		return room
	}
	return 0
}

// check applies every test to the frame f for n: who sent it, whether it is sound, and what it claims.
func (in *Ingress) check(n *Network, f []byte, fault frame.Fault) (DropReason, gso.Checksum) {
	switch {
	case n.Sealed != (in.sealed.key != nil):
		return in.wrongSeal(), 0
	case !in.known || !n.isMember(in.vtep):
		return VTEPUnknown, 0
	case fault != frame.Sound:
		return faultReasons[fault], 0
	case !decapECN(f, &in.p, in.tos):
		return ECNBroken, 0
	case !n.AllowNested && nested(f, &in.p, in.opt.Port):
		return NestedVXLAN, 0
	}
	sum := gso.Verify(f, &in.p)
	// The source comes last: nothing is learned from a frame that is dropped.
	switch {
	case sum == gso.Wrong:
		return BadChecksum, 0
	case n.Isolate:
		return n.accept(f, &in.p, in.vtep), sum
	case !in.source(n, header.Ethernet(f).Src()):
		return SourceSpoofed, 0
	}
	return NotDropped, sum
}

// source reports whether mac may come from behind the VTEP in hand, and learns it if the network learns.
func (in *Ingress) source(n *Network, mac addr.MAC) bool {
	if in.learned.net == n && in.learned.mac == mac && in.learned.vtep == in.vtep {
		return true
	}
	if mac == n.LocalMAC {
		return false
	}
	if n.Learning {
		switch n.FDB.Learn(mac, in.vtep, in.seconds) {
		case fdb.Pinned:
			return false
		case fdb.Moved:
			in.Moved = append(in.Moved, Station{n, mac})
		}
	} else if id, ok := n.FDB.Lookup(mac); ok && id != in.vtep {
		return false
	}
	in.learned.net, in.learned.mac, in.learned.vtep = n, mac, in.vtep
	return true
}

// sumOnceFrom is the payload, in bytes, from which a verified TCP segment goes to the TAP with a partial checksum, as a
// superframe does. A TAP ignores header.VirtioFlagDataValid, so the kernel would sum the segment again. UDP keeps its checksum,
// because programs that read raw sockets, such as DHCP clients, reject a partial one.
const sumOnceFrom = 512

// deliver hands the frame in the datagram b on in the form that the TAP takes.
func (in *Ingress) deliver(o *sink, b []byte, size int, sum gso.Checksum) {
	p, tap := &in.p, &o.net.TAP
	f := b[header.VXLANLen:]
	if size == 0 {
		switch {
		case sum == gso.Partial && !tap.Checksum:
			gso.CompleteTransport(f, p)
			sum = gso.Complete
		case sum == gso.Complete && tap.Checksum && p.Proto == header.ProtoTCP && gso.Payload(p) >= sumOnceFrom && p.End == len(f):
			sum = gso.Partial // Add makes it so; a device that completes it would sum a trailer, too
		}
		o.gro.Add(f, p, sum)
		in.lead, in.leadHeader = o, binary.BigEndian.Uint64(b)
		return
	}
	if p.Proto == header.ProtoTCP && tap.Super.TCP || p.Proto == header.ProtoUDP && tap.Super.UDP {
		o.gro.AddSuperframe(f, p, size)
		return
	}
	first := len(in.cut)
	cut := gso.Split(in.cut, in.arena, nil, f, p, size)
	if cut == nil {
		in.drop(o.net, GSOUnsupported, gso.Segments(gso.Payload(p), size), b)
		return
	}
	in.cut = cut
	o.gro.AddCut(in.cut[first:])
}

// sink returns the sink of the network with this VNI, or nil if there is none.
func (in *Ingress) sink(vni addr.VNI) *sink {
	o := in.last
	if o == nil || o.net.VNI != vni {
		n := in.view.networks[vni]
		if n == nil {
			return nil
		}
		if o = in.sinks[vni]; o == nil || o.net != n {
			o = &sink{net: n, gro: gro.New(n.TAP.Super)}
			in.sinks[vni] = o
		}
		in.last = o
	}
	if !o.used {
		o.used = true
		o.gro.Reset()
		in.used = append(in.used, o)
	}
	return o
}

func (in *Ingress) drop(n *Network, reason DropReason, frames int, b []byte) {
	n.Counters.Drops.Add(reason, frames, in.now)
	in.samples.Add(Sample{Time: in.now, Network: n.Name, Reason: reason, Outer: true, Sealed: n.Sealed || in.sealed.key != nil, Peer: in.from}, b)
}

func (in *Ingress) dropOuter(reason DropReason, frames int, b []byte) {
	in.drops.Add(reason, frames, in.now)
	in.samples.Add(Sample{Time: in.now, Reason: reason, Outer: true, Sealed: in.sealed.key != nil, Peer: in.from}, b)
}

// Report counts the outcome of writing item to the TAP of n: NotDropped when the kernel took it.
func (in *Ingress) Report(n *Network, item *gro.Item, outcome DropReason) {
	if outcome == NotDropped {
		n.Counters.TAPOut.Add(item.Frames, item.Bytes)
		return
	}
	n.Counters.Drops.Add(outcome, item.Frames, in.now)
	in.samples.Add(Sample{Time: in.now, Network: n.Name, Reason: outcome, Sealed: n.Sealed, Peer: in.from}, item.Pieces[0])
}
