package gso

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// MaxSegments limits the frames per superframe. It allows a full superframe at an MSS of 48, the Linux minimum
// (net.ipv4.tcp_min_snd_mss). Without a limit, a hostile header could produce tens of thousands of frames.
const MaxSegments = 65536 / 48

// Segments returns the number of frames, at least 1, for a payload length and GSO size.
func Segments(payload, size int) int {
	if size <= 0 || payload <= size {
		return 1
	}
	return (payload + size - 1) / size
}

// Payload returns the length of the transport payload in bytes.
func Payload(p *frame.Parsed) int { return p.End - int(p.PayloadOff) }

// Splittable reports whether b, which p describes, is a whole TCP segment or UDP datagram that Split can
// cut.
func Splittable(b []byte, p *frame.Parsed) bool {
	if p.PayloadOff == 0 {
		return false
	}
	if p.Proto == header.ProtoUDP {
		return int(binary.BigEndian.Uint16(b[p.L4Off+4:])) == p.End-int(p.L4Off)
	}
	return p.Proto == header.ProtoTCP && p.TCPFlags&(header.TCPSyn|header.TCPRst|header.TCPUrg) == 0
}

// Signed reports whether the TCP segment b, parsed as p, has a TCP-MD5 (RFC 2385) or TCP-AO (RFC 5925) signature.
// Resegmenting it would invalidate the signature.
func Signed(b []byte, p *frame.Parsed) bool {
	if p.Proto != header.ProtoTCP || int(p.PayloadOff-p.L4Off) <= header.TCPMinLen {
		return false
	}
	for o := header.TCP(b[p.L4Off:p.PayloadOff]).OptionList(); o.Next(); {
		if o.Kind() == header.TCPOptionMD5 || o.Kind() == header.TCPOptionAO {
			return true
		}
	}
	return false
}

// Split splits b, a superframe or single segment, into frames of at most size payload bytes. It appends two pieces per
// frame: prefix plus headers, and a slice of b's payload. It computes complete checksums and ignores those in b.
//
// p must come from parsing b, Splittable(b, p) must be true, and size must be at least 1. Split returns nil and appends
// nothing if the arena is full.
//
// Sequence numbers, IPv4 IDs and TCP flags follow Linux's software GSO. The ID increments, only the last frame keeps
// FIN and PSH, and only the first keeps CWR (RFC 3168, section 6.1.2).
func Split(pieces [][]byte, a *Arena, prefix, b []byte, p *frame.Parsed, size int) [][]byte {
	return split(pieces, a, prefix, b, p, size, false)
}

// Train is like Split, but copies the payload and returns one piece per frame, contiguous in memory. The kernel then
// reads one buffer instead of two per frame. For short frames, that saves more than the copy costs.
func Train(pieces [][]byte, a *Arena, prefix, b []byte, p *frame.Parsed, size int) [][]byte {
	return split(pieces, a, prefix, b, p, size, true)
}

// Overlap is like Split for a TCP sender that encrypts each frame from contiguous memory. It copies only the first frame's
// payload. Frames with at least partialFrom payload bytes get a partial checksum, so the caller must authenticate them.
//
// The second piece of each frame has the length of the whole frame with its prefix, and ends with the payload. The caller
// completes it by copying the first piece to its start. That overwrites the end of the previous payload in b, so the frames
// must be consumed once, and in order. The headers of b stay intact.
//
// Overlap also returns nil if b is not TCP, or if size is less than the length of the prefix and the headers.
func Overlap(pieces [][]byte, a *Arena, prefix, b []byte, p *frame.Parsed, size, partialFrom int) [][]byte {
	start := int(p.PayloadOff)
	hlen := len(prefix) + start
	if p.Proto != header.ProtoTCP || size < hlen {
		return nil
	}
	frames := Segments(Payload(p), size)
	firstLen := hlen + min(size, Payload(p))
	mem := a.Alloc(firstLen + frames*hlen)
	if mem == nil {
		return nil
	}
	first, headers := mem[:firstLen], mem[firstLen:]
	copy(first[hlen:], b[start:])
	var c cutter
	c.init(b, p)
	pseudoSum := pseudo(b, p, 0)
	for i := range frames {
		end := min(start+size, p.End)
		h := headers[i*hlen:][:hlen]
		copy(h, prefix)
		f := h[len(prefix):]
		copy(f, b)
		if end-start < partialFrom {
			c.write(f, b[start:end], i, end == p.End)
		} else {
			c.writeIP(f, end-start, i)
			tcp := header.TCP(f[p.L4Off:])
			c.writeTCP(tcp, end-start, i, end == p.End)
			tcp.SetChecksum(checksum.Fold(pseudoSum + uint64(len(tcp)+end-start)))
		}
		if i == 0 {
			pieces = append(pieces, h, first)
		} else {
			pieces = append(pieces, h, b[start-hlen:end])
		}
		start = end
	}
	return pieces
}

func split(pieces [][]byte, a *Arena, prefix, b []byte, p *frame.Parsed, size int, whole bool) [][]byte {
	hlen := int(p.PayloadOff)
	payload := b[hlen:p.End]
	mark := a.Mark()
	var c cutter
	c.init(b, p)
	for i := 0; len(payload) > 0 || i == 0; i++ {
		n := min(size, len(payload))
		need := len(prefix) + hlen
		if whole {
			need += n
		}
		h := a.Alloc(need)
		if h == nil {
			a.Release(mark)
			return nil
		}
		copy(h, prefix)
		f := h[len(prefix):]
		copy(f, b[:hlen])
		pieces = append(pieces, h)
		if whole {
			copy(f[hlen:], payload[:n])
		} else {
			pieces = append(pieces, payload[:n])
		}
		c.write(f[:hlen], payload[:n], i, n == len(payload))
		payload = payload[n:]
	}
	return pieces
}

// cutter holds the state that the segments of one superframe share.
type cutter struct {
	p     *frame.Parsed
	seq   uint32
	id    uint16
	l4Sum uint64 // sum of the fields of the pseudo-header and the transport header that all segments share
	ipSum uint64 // IPv4 header sum without total length, ID and checksum
}

func (c *cutter) init(b []byte, p *frame.Parsed) {
	c.p = p
	ip := b[p.L3Off:]
	if p.L3 == frame.IPv4 {
		c.id = binary.BigEndian.Uint16(ip[4:])
		hlen := int(ip[0]&0x0f) * 4
		c.ipSum = checksum.Sum(ip[:2], 0)
		c.ipSum = checksum.Sum(ip[6:10], c.ipSum)
		c.ipSum = checksum.Sum(ip[12:hlen], c.ipSum)
	}
	l4 := b[p.L4Off:p.PayloadOff]
	c.l4Sum = pseudo(b, p, 0) + uint64(binary.BigEndian.Uint32(l4)) // the ports
	if p.Proto == header.ProtoTCP {
		c.seq = binary.BigEndian.Uint32(l4[4:])
		c.l4Sum = checksum.Sum(l4[8:13], c.l4Sum) // without the flags
		c.l4Sum = checksum.Sum(l4[14:16], c.l4Sum)
		c.l4Sum = checksum.Sum(l4[18:], c.l4Sum)
	}
}

// write turns f, a copy of the superframe's headers, into the headers of frame i with this payload.
func (c *cutter) write(f, payload []byte, i int, last bool) {
	p := c.p
	c.writeIP(f, len(payload), i)
	l4 := f[p.L4Off:]
	l4len := len(l4) + len(payload)
	sum := checksum.Sum(payload, c.l4Sum+uint64(l4len))
	if p.Proto == header.ProtoTCP {
		sum += uint64(c.seq)
		c.writeTCP(l4, len(payload), i, last)
		binary.BigEndian.PutUint16(l4[16:], ^checksum.Fold(sum+uint64(l4[13])))
		return
	}
	binary.BigEndian.PutUint16(l4[4:], uint16(l4len))
	v := ^checksum.Fold(sum + uint64(l4len))
	if v == 0 { // 0 on the wire means "no checksum" (RFC 768)
		v = 0xffff
	}
	binary.BigEndian.PutUint16(l4[6:], v)
}

// writeIP updates the IP header in f for frame i, which has so many payload bytes.
func (c *cutter) writeIP(f []byte, payload, i int) {
	p := c.p
	ip := f[p.L3Off:]
	l3len := len(ip) + payload
	if p.L3 == frame.IPv4 {
		id := c.id + uint16(i)
		binary.BigEndian.PutUint16(ip[2:], uint16(l3len))
		binary.BigEndian.PutUint16(ip[4:], id)
		binary.BigEndian.PutUint16(ip[10:], ^checksum.Fold(c.ipSum+uint64(l3len)+uint64(id)))
	} else {
		binary.BigEndian.PutUint16(ip[4:], uint16(l3len-header.IPv6Len))
	}
}

// writeTCP sets the sequence number and flags of frame i, which has so many payload bytes.
func (c *cutter) writeTCP(l4 []byte, payload, i int, last bool) {
	binary.BigEndian.PutUint32(l4[4:], c.seq)
	if !last {
		l4[13] &^= header.TCPFin | header.TCPPsh
	}
	if i > 0 {
		l4[13] &^= header.TCPCwr
	}
	c.seq += uint32(payload)
}

// pseudo returns the sum of the pseudo-header of the TCP or UDP packet of length bytes in b (RFC 9293,
// section 3.1; RFC 8200, section 8.1).
func pseudo(b []byte, p *frame.Parsed, length int) uint64 {
	ip := b[p.L3Off:]
	if p.L3 == frame.IPv4 {
		return checksum.PseudoIPv4(ip[12:16], ip[16:20], p.Proto, length)
	}
	return checksum.PseudoIPv6(ip[8:24], b[p.DstOff:p.DstOff+16], p.Proto, length)
}
