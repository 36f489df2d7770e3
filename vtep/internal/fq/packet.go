package fq

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gso"
)

// BufferLen holds the largest GSO packet with its virtio-net header, or the largest datagram. The buffers of an
// underlay.Receiver have this length too.
const BufferLen = 66112

// bufferSizes are the lengths of packet buffers: for a frame, a jumbo frame, and anything.
var bufferSizes = [...]int{1792, smallPacket, BufferLen}

// Packet is a queued frame from a TAP, or a buffer from a socket. Its Lane tells which.
type Packet struct {
	Frame    frame.Frame
	Datagram forward.Received

	lane   *Lane
	next   *Packet
	buf    []byte
	length int
	size   int   // index in bufferSizes
	frames int   // on the wire
	at     int64 // when it was queued
}

// pool holds unused packets by size. The last one in is the first out, because it is still in the CPU cache.
type pool [len(bufferSizes)]*Packet

// hold returns a packet for b, and where its bytes are. It copies them, unless b is large and lies in *own, a buffer of BufferLen
// bytes. It exchanges that buffer for an unused one, because copying GSO packets costs a tenth of the throughput.
func (l *pool) hold(b []byte, own *[]byte) (*Packet, []byte) {
	size := 0
	for size < len(bufferSizes)-1 && len(b) > bufferSizes[size] {
		size++
	}
	p := l[size]
	if p == nil {
		p = &Packet{buf: make([]byte, bufferSizes[size]), size: size}
	}
	l[size], p.next, p.length = p.next, nil, len(b)
	if own != nil && !IsSmall(len(b)) {
		p.buf, *own = *own, p.buf
		return p, b
	}
	return p, append(p.buf[:0], b...)
}

func (l *pool) put(p *Packet) {
	p.lane, p.next = nil, l[p.size]
	l[p.size] = p
}

// PushFrame queues a frame that was read from l at now. If the frame is alone in a buffer of BufferLen bytes, own may point
// to that buffer. PushFrame then may replace it with another.
func (s *Scheduler) PushFrame(l *Lane, f *frame.Frame, own *[]byte, now int64) {
	p, b := s.unused.hold(f.Buf, own)
	p.Frame = frame.Frame{Buf: b, Offload: f.Offload}
	var parsed frame.Parsed
	hash := uint32(0)
	p.frames = 1
	if parsed.Parse(f.Bytes()) == frame.Sound {
		hash = parsed.FlowHash(f.Bytes())
		p.frames = gso.Segments(gso.Payload(&parsed), int(f.Offload.GSOSize))
	}
	s.push(l, p, hash, now)
}

// PushDatagram is PushFrame for a buffer from a socket. The outer source address and port identify its
// flow, because the rest may be encrypted.
func (s *Scheduler) PushDatagram(l *Lane, r *forward.Received, own *[]byte, now int64) {
	p, b := s.unused.hold(r.Data, own)
	p.Datagram, p.frames = *r, gso.Segments(len(r.Data), max(r.Stride, r.Segment))
	p.Datagram.Data = b
	if p.frames == 1 && !IsSmall(len(b)) {
		p.frames = len(r.Data) / usualFrame // a GSO packet from the kernel's VXLAN device comes without its segment size
	}
	from := r.From.As16()
	hash := frame.Mix(frame.Mix(1, binary.BigEndian.Uint64(from[:])), binary.BigEndian.Uint64(from[8:]))
	s.push(l, p, uint32(frame.Mix(hash, uint64(r.Port))), now)
}
