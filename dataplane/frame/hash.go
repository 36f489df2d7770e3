package frame

import "encoding/binary"

// HashFactor is the multiplier of FlowHash: 2^64 divided by the golden ratio, an odd number. The BPF programs in
// vtep/internal/datapath/tables compute the same hash, so that a flow has the same source port on both paths. BPF has no
// 128-bit product, so the hash uses one 64-bit multiplication per word.
const HashFactor uint64 = 0x9e3779b97f4a7c15

// FlowHash returns a per-flow hash of the parsed frame b for the outer source port (RFC 7348, section 5). It covers the
// protocol, addresses and ports. Fragments are hashed without ports, and non-IP frames by their MAC addresses.
func (p *Parsed) FlowHash(b []byte) uint32 {
	h := uint64(p.Proto) + 1
	switch p.L3 {
	case IPv4:
		h = Mix(h, binary.BigEndian.Uint64(b[p.L3Off+12:]))
	case IPv6:
		a := b[p.L3Off+8:]
		a = a[:32]
		h = Mix(h, binary.BigEndian.Uint64(a))
		h = Mix(h, binary.BigEndian.Uint64(a[8:]))
		h = Mix(h, binary.BigEndian.Uint64(a[16:]))
		h = Mix(h, binary.BigEndian.Uint64(a[24:]))
	default:
		h = Mix(h, binary.BigEndian.Uint64(b))
		h = Mix(h, uint64(binary.BigEndian.Uint32(b[8:])))
	}
	if p.PayloadOff != 0 {
		h = Mix(h, uint64(binary.BigEndian.Uint32(b[p.L4Off:])))
	}
	return uint32(h)
}

// Mix adds one word to a FlowHash state. The low bits of a product depend only on the low bits of its factors, so Mix
// folds the high half in.
func Mix(h, w uint64) uint64 {
	h = (h ^ w) * HashFactor
	return h ^ h>>32
}
