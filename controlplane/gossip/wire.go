package gossip

import (
	"encoding/binary"
	"slices"
)

// The memberlist message types that this package inspects. Their numbers are fixed in protocol versions 2 to 5.
const (
	partPing         = 0
	partIndirectPing = 1
	partAck          = 2
	partSuspect      = 3
	partAlive        = 4
	partDead         = 5
	partPushPull     = 6 // streams only
	partCompound     = 7
	partUser         = 8
	partNack         = 11
	partChecksum     = 12
	partError        = 13 // streams only

	checksumLen       = 5 // type and CRC 32
	compoundHeaderLen = 2 // type and number of parts
	compoundPartLen   = 2 // length of each part, 16 bits
	maxParts          = 255
)

// parts splits a memberlist compound packet. Any other packet is returned as one part, including a malformed one, which
// memberlist also rejects.
func parts(packet []byte) [][]byte {
	if len(packet) > checksumLen && packet[0] == partChecksum {
		packet = packet[checksumLen:]
	}
	if len(packet) < compoundHeaderLen || packet[0] != partCompound {
		return [][]byte{packet}
	}
	n := int(packet[1])
	lengths, rest := packet[compoundHeaderLen:], packet
	if len(lengths) < n*compoundPartLen {
		return [][]byte{packet}
	}
	rest = lengths[n*compoundPartLen:]
	out := make([][]byte, 0, n)
	for i := range n {
		l := int(binary.BigEndian.Uint16(lengths[i*compoundPartLen:]))
		if l > len(rest) {
			return [][]byte{packet}
		}
		out = append(out, rest[:l:l])
		rest = rest[l:]
	}
	return out
}

// maxNodes limits the nodes in one push/pull. memberlist allocates 112 bytes per node as soon as it reads the count.
const maxNodes = 16 << 10

// packetPart reports whether a part's type is allowed in a packet. memberlist does not nest compounds and compression
// is off, so only a malicious member would send other types. One compressed packet could expand to 40 MB.
func packetPart(part []byte) bool {
	kinds := []byte{partPing, partIndirectPing, partAck, partSuspect, partAlive, partDead, partUser, partNack}
	return len(part) > 0 && slices.Contains(kinds, part[0])
}

// streamStart reports whether b is a valid start of a stream. memberlist sends the checked header in a single write.
func streamStart(b []byte) bool {
	if len(b) == 0 {
		return false
	}
	switch b[0] {
	case partPing, partAck, partError:
		return true
	case partPushPull:
		r := reader{b: b[1:]}
		for range r.mapLen() {
			switch r.str() {
			case "Nodes":
				r.bad = r.uint() > maxNodes || r.bad
			case "UserStateLen":
				r.bad = r.uint() > maxRoom || r.bad
			default:
				r.skip()
			}
		}
		return !r.bad
	}
	return false
}

// join packs parts, in order, into packets of at most size bytes. An oversized part gets its own packet, unchanged.
func join(parts [][]byte, size int) [][]byte {
	var out [][]byte
	for len(parts) > 0 {
		n, total := 0, compoundHeaderLen
		for n < len(parts) && n < maxParts && total+compoundPartLen+len(parts[n]) <= size {
			total += compoundPartLen + len(parts[n])
			n++
		}
		if n <= 1 {
			out = append(out, parts[0])
			parts = parts[1:]
			continue
		}
		p := append(make([]byte, 0, total), partCompound, byte(n))
		for _, part := range parts[:n] {
			p = binary.BigEndian.AppendUint16(p, uint16(len(part)))
		}
		for _, part := range parts[:n] {
			p = append(p, part...)
		}
		out = append(out, p)
		parts = parts[n:]
	}
	return out
}

// notice is a decoded suspect, alive or dead message.
type notice struct {
	part        byte
	node, from  string // from is the reporter; empty in alive messages
	incarnation uint64
}

// parseNotice decodes a type byte followed by a MessagePack map. It returns false for other types and for malformed
// parts.
func parseNotice(part []byte) (n notice, ok bool) {
	if len(part) < 2 || part[0] < partSuspect || part[0] > partDead {
		return n, false
	}
	n.part = part[0]
	r := reader{b: part[1:]}
	for range r.mapLen() {
		switch key := r.str(); key {
		case "Node":
			n.node = r.str()
		case "From":
			n.from = r.str()
		case "Incarnation":
			n.incarnation = r.uint()
		default:
			r.skip()
		}
		if r.bad {
			return notice{}, false
		}
	}
	return n, !r.bad && n.node != ""
}

// sequenceKey is the field that links a ping to its acknowledgement.
const sequenceKey = "SeqNo"

// pingOf returns the sequence number and the target of a part of a kind: partPing or partIndirectPing. It returns false for other parts.
func pingOf(part []byte, kind byte) (probe uint32, node string, ok bool) {
	if len(part) == 0 || part[0] != kind {
		return 0, "", false
	}
	r := reader{b: part[1:]}
	for range r.mapLen() {
		switch r.str() {
		case sequenceKey:
			probe, ok = uint32(r.uint()), true
		case "Node":
			node = r.str()
		default:
			r.skip()
		}
	}
	return probe, node, ok && !r.bad
}

// ackOf returns the part that acknowledges a probe. The payload has at most 255 bytes.
func ackOf(probe uint32, payload []byte) []byte {
	ack := appendString([]byte{partAck, shortMap | 2}, sequenceKey)
	ack = binary.BigEndian.AppendUint32(append(ack, uint32Follows), probe)
	ack = appendString(ack, "Payload")
	return append(append(ack, binaryFollows, byte(len(payload))), payload...)
}

// bytes encodes a notice that has a reporter.
func (n notice) bytes() []byte {
	b := appendString([]byte{n.part, shortMap | 3}, "Incarnation")
	b = binary.BigEndian.AppendUint32(append(b, uint32Follows), uint32(n.incarnation))
	b = appendString(appendString(b, "Node"), n.node)
	return appendString(appendString(b, "From"), n.from)
}

// Type bytes of MessagePack. The short ones contain a length.
const shortMap, shortString, uint32Follows, binaryFollows = 0x80, 0xa0, 0xce, 0xc4

// appendString encodes a key or a node's ID, which have fewer than 32 bytes.
func appendString(b []byte, s string) []byte {
	return append(append(b, shortString|byte(len(s))), s...)
}

// reader decodes a subset of MessagePack (https://github.com/msgpack/msgpack/blob/master/spec.md): flat maps of numbers
// and byte strings. After an error, bad is set and all methods return zero values.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) take(n int) []byte {
	if r.bad || n > len(r.b) {
		r.bad = true
		return nil
	}
	out := r.b[:n]
	r.b = r.b[n:]
	return out
}

func (r *reader) byte() byte {
	if b := r.take(1); b != nil {
		return b[0]
	}
	return 0
}

// number reads n bytes, big-endian.
func (r *reader) number(n int) (v uint64) {
	for _, b := range r.take(n) {
		v = v<<8 | uint64(b)
	}
	return v
}

func (r *reader) mapLen() int {
	switch c := r.byte(); {
	case c&0xf0 == 0x80:
		return int(c & 0x0f)
	case c == 0xde:
		return int(r.number(2))
	}
	r.bad = true
	return 0
}

// str reads a string or binary of any length form.
func (r *reader) str() string {
	switch c := r.byte(); {
	case c&0xe0 == 0xa0:
		return string(r.take(int(c & 0x1f)))
	case c == 0xc4 || c == 0xd9:
		return string(r.take(int(r.number(1))))
	case c == 0xc5 || c == 0xda:
		return string(r.take(int(r.number(2))))
	}
	r.bad = true
	return ""
}

// uint reads a non-negative integer of a signed or unsigned form.
func (r *reader) uint() uint64 {
	switch c := r.byte(); {
	case c < 0x80:
		return uint64(c)
	case c >= 0xcc && c <= 0xcf:
		return r.number(1 << (c - 0xcc))
	case c >= 0xd0 && c <= 0xd3:
		n := 1 << (c - 0xd0)
		if v := r.number(n); v>>(8*n-1) == 0 {
			return v
		}
	}
	r.bad = true
	return 0
}

// skip passes over a number, a boolean, nil, a string or binary.
func (r *reader) skip() {
	if len(r.b) == 0 {
		r.bad = true
		return
	}
	switch c := r.b[0]; {
	case c < 0x80, c >= 0xe0, c == 0xc0, c == 0xc2, c == 0xc3:
		r.take(1)
	case c >= 0xcc && c <= 0xcf:
		r.take(1 + 1<<(c-0xcc))
	case c >= 0xd0 && c <= 0xd3:
		r.take(1 + 1<<(c-0xd0))
	default:
		r.str()
	}
}
