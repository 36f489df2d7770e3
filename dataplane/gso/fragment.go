package gso

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
)

// minFragment is the smallest payload per fragment. A smaller first fragment would not hold a TCP header, which
// receivers treat as an attack (RFC 1858, section 3).
const minFragment = 24

const (
	ipv4MF     = 0x2000
	ipv4Copied = 0x80 // option flag: copy into all fragments
)

// FragmentSize returns the IP payload per fragment for a limit of room bytes, IP header included. The result is a
// multiple of 8, or 0 if room is too small. The caller must check DF.
func FragmentSize(ip header.IPv4, room int) int {
	n := (room - ip.HeaderLen()) &^ 7
	if n < minFragment {
		return 0
	}
	return n
}

// Fragment splits an IPv4 packet into fragments of size IP payload bytes; the last may be shorter (RFC 791, section
// 3.2). Like Split, it appends two pieces per fragment: prefix plus headers, and a slice of the payload.
//
// The input frame is head followed by body, without padding, and may itself be a fragment. head must contain the whole
// IP header, at offset l3. size must come from FragmentSize. Fragment returns nil and appends nothing if head does not
// fit the first fragment or the arena is full.
//
// Options without the copied flag become NOPs in later fragments. All fragments except the last therefore have the same
// length.
func Fragment(pieces [][]byte, a *Arena, prefix, head, body []byte, l3, size int) [][]byte {
	hlen := l3 + header.IPv4(head[l3:]).HeaderLen()
	left := len(head) - hlen + len(body)
	// The first fragment takes less from body, because head may already contain payload.
	n := min(size-(len(head)-hlen), len(body))
	if n < 0 {
		return nil
	}
	mark := a.Mark()
	word := binary.BigEndian.Uint16(head[l3+6:])
	keep := head // later fragments copy only up to the end of the IP header
	for first := true; first || len(body) > 0; first = false {
		h := a.Alloc(len(prefix) + len(keep))
		if h == nil {
			a.Release(mark)
			return nil
		}
		copy(h, prefix)
		f := h[len(prefix):]
		copy(f, keep)
		payload := len(f) - hlen + n
		left -= payload
		fragmentHeader(f[l3:hlen], word, payload, left > 0, first)
		pieces = append(pieces, h, body[:n])
		body = body[n:]
		word += uint16(payload / 8)
		keep, n = head[:hlen], min(size, len(body))
	}
	return pieces
}

// fragmentHeader turns ip, a copy of the packet's header, into a fragment's header. word holds the packet's flags and
// the fragment's offset.
func fragmentHeader(ip header.IPv4, word uint16, payload int, more, first bool) {
	if more {
		word |= ipv4MF
	}
	ip.SetTotalLen(uint16(len(ip) + payload))
	binary.BigEndian.PutUint16(ip[6:], word)
	if !first {
		dropOptions(ip.Options())
	}
	ip.SetChecksum(0)
	ip.SetChecksum(checksum.Checksum(ip))
}

// dropOptions overwrites the options that lack the copied flag with NOPs.
func dropOptions(list []byte) {
	for len(list) > 0 && list[0] != header.OptionEnd {
		size := 1
		if list[0] != header.OptionNop {
			size = int(list[1]) // Parse has checked the bounds
		}
		if list[0]&ipv4Copied == 0 {
			for i := range size {
				list[i] = header.OptionNop
			}
		}
		list = list[size:]
	}
}
