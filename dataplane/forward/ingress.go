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

// Received is one buffer from the underlay socket: a datagram, or a UDP GRO train of datagrams of Stride bytes each.
// The last may be shorter.
//
// The batch's consumer owns Data, and may modify it, until the next receive.
type Received struct {
	From   netip.Addr
	Port   uint16 // source port
	Data   []byte
	Stride int   // segment size from UDP_GRO, or 0
	TOS    uint8 // traffic class of the outer header
	// Segment is the inner GSO size if Data is one datagram that holds a superframe. It is 0 if unknown.
	Segment int
	// Congested asks for a congestion signal to the sender of the first valid frame: an ECN mark, or else its loss.
	Congested bool

	key *opening // the key that decrypted Data, if any
}

// Delivery holds a batch's writes to one network's TAP.
type Delivery struct {
	Net   *Network
	Items []gro.Item
}

// ProbeDatagram is a path probe or acknowledgement. Package probe defines the format.
type ProbeDatagram struct {
	Remote  netip.Addr // outer source, not necessarily a known VTEP; for a relayed one, the node that the relay names
	Payload []byte     // UDP payload; points into the receive buffer
	Port    uint16     // outer source port
	Relay   netip.Addr // the name of the relay; invalid = it came directly
}

// Station identifies a MAC address on a network.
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

// Ingress turns batches of received buffers into TAP writes. Deliveries and Probes point into the batch and the arena.
// They are valid until the batch is reused or any user of the arena calls Process.
type Ingress struct {
	Deliveries []Delivery
	// Probes are the path probes in the last batch. Ingress neither counts them as frames nor drops them.
	Probes []ProbeDatagram
	// Moved lists the stations that moved to another VTEP in the last batch.
	Moved []Station
	// UnknownKeys lists the unknown keys that encrypted datagrams used in the last batch.
	UnknownKeys []UnknownKey
	// ReplayedKeys lists the keys of replayed datagrams in the last batch.
	ReplayedKeys []ReplayedKey
	// Relays are the datagrams of the last batch that this host forwards for other nodes. They refer to RelayPieces.
	Relays      []Send
	RelayPieces [][]byte
	// ICMPErrors report the MTU to the senders of oversized frames in the last batch.
	ICMPErrors []ICMPError
	// Datagrams counts the datagrams of the last batch.
	Datagrams int

	tables      *Tables
	samples     *Samples
	drops       *Drops // drops that belong to no network
	opt         Options
	sinks       map[addr.VNI]*sink
	last        *sink  // cache: the previous frame's sink
	trainSink   *sink  // sink of the train's previous datagram, if that was delivered unchanged
	trainHeader uint64 // VXLAN header of that datagram
	used        []*sink
	cut         [][]byte
	arena       *gso.Arena
	queue       queue[Received]
	view        *view
	removed     uint64 // view.removals when sinks was last pruned
	now         int64
	seconds     uint32
	p           frame.Parsed
	outer       netip.AddrPort // outer source of the current buffer
	from        netip.Addr     // its address, or the name of the VTEP if the address does not identify that
	relay       netip.Addr     // the relay of the current datagram; invalid = none
	relayed     relayedTrain
	reassembled bool       // the current datagram came in pieces
	vtep        fdb.VTEPID // ID of that source
	known       bool       // vtep is valid
	tos         uint8
	congested   bool // the current buffer has yet to signal congestion
	sealed      sealedIn
	learned     struct { // last source learned in this batch, so that a train is learned once
		mac  addr.MAC
		vtep fdb.VTEPID
		net  *Network
	}
}

// NewIngress returns the Ingress for one worker. Drops that belong to no network are counted in drops.
func NewIngress(t *Tables, drops *Drops, s *Samples, opt Options) *Ingress {
	return &Ingress{
		tables: t, drops: drops, samples: s, opt: opt,
		sinks: make(map[addr.VNI]*sink),
		arena: opt.Arena,
		queue: queue[Received]{backlog: opt.Backlog},
	}
}

// Process makes the forwarding decision for each datagram in the batch. now is in nanoseconds on the caller's clock.
func (in *Ingress) Process(batch []Received, now int64) {
	in.begin(now)
	for i := range batch {
		in.receive(&batch[i])
	}
	in.end()
}

// Waiting returns how many datagrams wait for the tables to change.
func (in *Ingress) Waiting() int { return len(in.queue.list) }

// Retry is like Process for the oldest waiting datagrams; most limits their number. Datagrams that still cannot be
// delivered are requeued, unless they have timed out or last is set.
func (in *Ingress) Retry(most int, now int64, last bool) {
	in.begin(now)
	in.queue.retry(most, last, in.receive)
	in.end()
}

// begin resets the per-batch state.
func (in *Ingress) begin(now int64) {
	in.view, in.now, in.seconds = in.tables.view.Load(), now, uint32(now/1e9)
	in.Deliveries, in.Probes, in.used, in.cut = in.Deliveries[:0], in.Probes[:0], in.used[:0], in.cut[:0]
	in.Moved, in.UnknownKeys, in.ReplayedKeys = in.Moved[:0], in.UnknownKeys[:0], in.ReplayedKeys[:0]
	in.Relays, in.RelayPieces = in.Relays[:0], in.RelayPieces[:0]
	clear(in.ICMPErrors)
	in.ICMPErrors = in.ICMPErrors[:0]
	in.sealed.last = nil
	in.arena.Reset()
	if in.removed != in.view.removals {
		in.forget()
	}
	in.last, in.learned.net, in.Datagrams, in.known = nil, nil, 0, false
}

// end counts the batch and fills Deliveries.
func (in *Ingress) end() {
	for _, o := range in.used {
		o.used = false
		o.net.Counters.share(in.opt.Worker, underlayIn).Add(o.in.frames, o.in.bytes)
		o.in.frames, o.in.bytes = 0, 0
		if items := o.gro.Items(); len(items) > 0 {
			in.Deliveries = append(in.Deliveries, Delivery{Net: o.net, Items: items})
		}
	}
}

// forget drops all references to removed networks.
func (in *Ingress) forget() {
	in.removed = in.view.removals
	maps.DeleteFunc(in.sinks, func(vni addr.VNI, o *sink) bool { return in.view.networks[vni] != o.net })
	clear(in.used[:cap(in.used)])
	clear(in.Moved[:cap(in.Moved)])
	clear(in.Deliveries[:cap(in.Deliveries)])
}

// receive determines whether r is a train or a superframe, and handles each datagram.
func (in *Ingress) receive(r *Received) {
	in.congested = r.Congested
	if r.key != nil {
		in.receiveOpened(r)
		return
	}
	in.identify(r)
	in.tos, in.trainSink, in.sealed.trainSink, in.relayed.sink = r.TOS, nil, nil, nil
	b := r.Data
	if r.Stride <= 0 || r.Stride >= len(b) {
		in.Datagrams++
		in.datagram(b, r.Segment)
		return
	}
	// A kernel VXLAN peer on the same machine delivers whole superframes. For inner UDP, the stride is then the inner
	// segment size. The stride alone is ambiguous, so check the inner lengths.
	const outer = header.VXLANLen
	if len(b) > outer && header.VXLAN(b).ValidVNI() {
		if in.p.Parse(b[outer:]) == frame.Sound && gso.Splittable(b[outer:], &in.p) && outer+in.p.End == len(b) {
			in.Datagrams++
			in.datagram(b, r.Stride)
			return
		}
		// GRO may have merged the inner segments and still reported a train. Splitting it would turn a station's
		// payload into VXLAN datagrams.
		if end := outer + ipPacketEnd(b[outer:]); end > r.Stride && end <= len(b) {
			n := (len(b) + r.Stride - 1) / r.Stride
			in.Datagrams += n
			in.dropOuter(VXLANBadTrain, n, b)
			return
		}
	}
	for len(b) > 0 {
		n := min(r.Stride, len(b))
		in.Datagrams++
		if !in.continueTrain(b[:n:n]) {
			in.datagram(b[:n:n], 0)
		}
		b = b[n:]
	}
}

// identify finds the VTEP that has sent r.
func (in *Ingress) identify(r *Received) {
	outer := netip.AddrPortFrom(r.From, r.Port)
	portsMatter := len(in.view.byPort) > 0
	sameSource := in.outer == outer || !portsMatter && in.from == r.From
	in.outer = outer
	if in.known && sameSource {
		return
	}
	in.vtep, in.known = in.view.byPort[outer]
	if in.known {
		in.from = in.view.vteps[in.vtep].Name
	} else {
		in.from = r.From
		in.vtep, in.known = in.view.byAddr[r.From]
	}
	if in.known && in.queue.again == nil {
		in.view.vteps[in.vtep].share(in.opt.Worker).heard.Store(in.now) // once per batch and source
	}
}

// ipPacketEnd returns the end of the IP packet in frame f according to its length field, or 0 if f is not IP. f may be
// malformed.
func ipPacketEnd(f []byte) int {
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

// continueTrain is the shortcut for trains. It accepts b if b continues the flow of the train's last delivered datagram,
// and reports whether it did. The checks depend only on fields that both share, so they are skipped.
func (in *Ingress) continueTrain(b []byte) bool {
	const outer = header.VXLANLen
	o := in.trainSink
	if o == nil || len(b) < outer || binary.BigEndian.Uint64(b) != in.trainHeader || !o.gro.Continue(b[outer:]) {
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
			in.probe(b)
			return
		}
		in.dropOuter(VNIUnknown, 1, b)
		return
	}
	f := b[header.VXLANLen:]
	fault := in.p.Parse(f)
	batches := in.known && o.net.batchesWith(&in.view.vteps[in.vtep])
	if fault == frame.Sound && batches && isPadded(f, &in.p) {
		b, f = b[:header.VXLANLen+in.p.End], f[:in.p.End] // counters and captures show what the station sent
	}
	frames, bytes, stride := 1, len(f), size
	if fault == frame.Sound {
		size = superSize(f, &in.p, size, o.net)
		if size != 0 {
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
	if reason == NotDropped && in.congested {
		reason = in.signalCongestion(o.net, f, frames)
	}
	if reason != NotDropped {
		in.drop(o.net, reason, frames, b)
		return
	}
	if in.known && !header.Ethernet(f).Dst().IsMulticast() {
		in.view.vteps[in.vtep].share(in.opt.Worker).noteUnicast(in.now)
	}
	if in.p.TCPFlags&header.TCPSyn != 0 {
		in.clamp(o.net, f, sum)
	}
	if in.tooLargeForBridge(o.net, f, size) {
		in.shrink(o, b, size, frames, sum)
		return
	}
	if batches {
		in.noteAck(o.net, f)
	}
	in.deliver(o, b, size, sum)
}

// hold queues datagram b, which contains the current frame, if the drop may be due to a station or host whose
// registration has not arrived yet.
func (in *Ingress) hold(reason DropReason, b []byte, stride int) bool {
	switch reason {
	case VTEPUnknown, SourceMACUnknown, SourceSpoofed, SourceIPSpoofed, ARPSpoofed, NDSpoofed, DestinationUnknown:
	default:
		return false
	}
	q := in.queue.backlog
	if q == nil || in.relay.IsValid() && !in.known { // the retry would take the relay's word for a host that is no node
		return false
	}
	var from heldSource
	if in.known {
		from = q.stationOf(in.vtep, header.Ethernet(b[header.VXLANLen:]).Src())
	} else {
		from = q.unknownSource(in.from)
	}
	return in.queue.hold(in.now, from, len(b), func() Received {
		q.Wanted = true
		held := Received{From: in.from, Data: slices.Clone(b), Stride: stride, TOS: in.tos, key: in.sealed.key}
		if !in.relay.IsValid() {
			held.Port = in.outer.Port()
		}
		return held
	})
}

// noFrame handles a datagram that is not RFC 7348 VXLAN.
func (in *Ingress) noFrame(b []byte) {
	switch {
	case in.sealed.key != nil: // only frames are encrypted
		in.dropOuter(VXLANBadFlags, 1, b)
	case seal.Is(b):
		in.open(b)
	case probe.Is(b):
		in.probe(b)
	case header.IsRelay(b):
		in.relayHeader(b)
	case header.IsPiece(b):
		in.piece(b)
	case len(b) < header.VXLANLen+header.EthernetLen:
		in.dropOuter(VXLANTruncated, 1, b)
	default:
		in.dropOuter(VXLANBadFlags, 1, b)
	}
}

// probe adds b to Probes.
func (in *Ingress) probe(b []byte) {
	p := ProbeDatagram{Remote: in.outer.Addr(), Port: in.outer.Port(), Payload: b[:len(b):len(b)]}
	if in.relay.IsValid() {
		p.Remote, p.Port, p.Relay = in.from, 0, in.relay
	}
	in.Probes = append(in.Probes, p)
}

// clamp lowers the MSS of the SYN f, so that the local station's segments fit the return path to the sending VTEP.
func (in *Ingress) clamp(n *Network, f []byte, sum gso.Checksum) {
	most := n.maxMSS(&in.p, n.room(&in.view.vteps[in.vtep]))
	if mss.Clamp(f[in.p.L4Off:in.p.PayloadOff], most, sum == gso.Partial) {
		n.Counters.MSSClamped.Add(1)
	}
}

// superSize returns the GSO size of f, or 0 if f is not a superframe. If no size was reported, a TCP segment above the
// network's MTU counts as a superframe with MTU-sized segments.
func superSize(f []byte, p *frame.Parsed, reported int, n *Network) int {
	if !gso.Splittable(f, p) {
		return 0
	}
	payload := gso.Payload(p)
	valid := reported > 0 && reported < payload && gso.Segments(payload, reported) <= gso.MaxSegments
	room := int(n.MTU()) - int(p.PayloadOff-p.L3Off)
	switch tcp := p.Proto == header.ProtoTCP; {
	case valid && (!tcp || reported <= room):
		return reported
	case tcp && room > 0 && payload > room:
		return room
	}
	return 0
}

// check validates frame f for network n: the sending VTEP, the headers and the source addresses.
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
	if sum == gso.Wrong {
		sum = completeTunnelled(f, &in.p)
	}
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

// source reports whether the sending VTEP may use mac as a source, and learns it if learning is enabled.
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

// deliver queues the frame in datagram b, adapted to the TAP's offloads.
func (in *Ingress) deliver(o *sink, b []byte, size int, sum gso.Checksum) {
	p, tap := &in.p, &o.net.TAP
	f := b[header.VXLANLen:]
	if size == 0 {
		switch {
		case sum == gso.Partial && !tap.Checksum:
			gso.CompleteTransport(f, p)
			sum = gso.Complete
		case sum == gso.Complete && tap.Checksum && p.Proto == header.ProtoTCP && gso.Payload(p) >= sumOnceFrom && p.End == len(f):
			sum = gso.Partial // Add rewrites the field. Padded frames are excluded, because a device would sum the padding
		}
		o.gro.Add(f, p, sum)
		in.trainSink, in.trainHeader = o, binary.BigEndian.Uint64(b)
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
		o = in.sinks[vni]
		if o == nil || o.net != n {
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
	sealed := n.Sealed || in.sealed.key != nil
	in.samples.Add(Sample{Time: in.now, Network: n.Name, Reason: reason, Outer: true, Sealed: sealed, Peer: in.from}, b)
}

func (in *Ingress) dropOuter(reason DropReason, frames int, b []byte) {
	in.drops.Add(reason, frames, in.now)
	in.samples.Add(Sample{Time: in.now, Reason: reason, Outer: true, Sealed: in.sealed.key != nil, Peer: in.from}, b)
}

// Report counts the outcome of writing item to n's TAP. NotDropped means that the kernel accepted it.
func (in *Ingress) Report(n *Network, item *gro.Item, outcome DropReason) {
	if outcome == NotDropped {
		n.Counters.share(in.opt.Worker, tapOut).Add(item.Frames, item.Bytes)
		return
	}
	n.Counters.Drops.Add(outcome, item.Frames, in.now)
	in.samples.Add(Sample{Time: in.now, Network: n.Name, Reason: outcome, Sealed: n.Sealed, Peer: in.from}, item.Pieces[0])
}
