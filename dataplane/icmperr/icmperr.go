package icmperr

import (
	"encoding/binary"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// The longest errors, in bytes with their IP header.
const (
	maxLen4 = 576  // RFC 1812, section 4.3.2.3
	maxLen6 = 1280 // RFC 4443, section 3.2: the minimum MTU of IPv6
)

// MaxLen is the length of the longest error, as a frame with two VLAN tags.
const MaxLen = header.EthernetLen + 2*header.VLANLen + maxLen6

const (
	ttl = 64
	tos = 0xc0 // network control, so that errors survive congestion (RFC 1812, section 4.3.2.5)
)

// Write builds an error frame in out that reports the MTU m to a packet's sender, and returns it. out must have MaxLen
// bytes.
//
// The offending frame is head followed by body, without padding, parsed as p. head must include the IP header, and
// Answerable must be true.
func Write(out, head, body []byte, p *frame.Parsed, m mtu.OverlayMTU) []byte {
	l3 := int(p.L3Off)
	copy(out, head[:l3])
	eth := header.Ethernet(out)
	eth.SetDst(header.Ethernet(head).Src())
	eth.SetSrc(header.Ethernet(head).Dst())
	if p.L3 == frame.IPv4 {
		return out[:l3+write4(out[l3:], head[l3:], body, m)]
	}
	return out[:l3+write6(out[l3:], head[l3:], body, m)]
}

// quote copies as much of a packet as there is room for.
func quote(out, head, body []byte) int {
	n := copy(out, head)
	return n + copy(out[n:], body)
}

func write4(out, head, body []byte, m mtu.OverlayMTU) int {
	const icmpOff = header.IPv4MinLen
	n := icmpOff + header.ICMPLen
	n += quote(out[n:maxLen4], head, body)
	ip, was := header.IPv4(out[:n]), header.IPv4(head)
	ip.SetHeaderLen(header.IPv4MinLen)
	ip.SetTOS(tos)
	ip.SetTotalLen(uint16(n))
	ip.SetID(0) // unused when DF is set (RFC 6864, section 4.1)
	ip.SetFlagsFragment(true, false, 0)
	ip.SetTTL(ttl)
	ip.SetProtocol(header.ProtoICMP)
	copy(ip.SrcBytes(), was.DstBytes())
	copy(ip.DstBytes(), was.SrcBytes())
	ip.UpdateChecksum()
	icmp := header.ICMP(out[icmpOff:n])
	icmp.SetType(header.ICMPUnreachable)
	icmp.SetCode(header.ICMPCodeFragNeeded)
	icmp.SetID(0) // the unused half of the word (RFC 1191, section 4)
	icmp.SetNextHopMTU(uint16(m))
	icmp.SetChecksum(0)
	icmp.SetChecksum(checksum.Checksum(icmp))
	return n
}

func write6(out, head, body []byte, m mtu.OverlayMTU) int {
	const icmpOff = header.IPv6Len
	n := icmpOff + header.ICMPv6Len
	n += quote(out[n:maxLen6], head, body)
	ip, was := header.IPv6(out[:n]), header.IPv6(head)
	clear(ip[:4])
	ip.SetVersion()
	ip.SetTrafficClass(tos)
	ip.SetPayloadLen(uint16(n - icmpOff))
	ip.SetNextHeader(header.ProtoICMPv6)
	ip.SetHopLimit(ttl)
	copy(ip.SrcBytes(), was.DstBytes())
	copy(ip.DstBytes(), was.SrcBytes())
	icmp := header.ICMPv6(out[icmpOff:n])
	icmp.SetType(header.ICMPv6PacketTooBig)
	icmp.SetCode(0)
	icmp.SetMTU(uint32(m))
	icmp.SetChecksum(0)
	icmp.SetChecksum(^checksum.Fold(checksum.Sum(icmp, ip.PseudoSum(header.ProtoICMPv6, len(icmp)))))
	return n
}

// Answerable reports whether an ICMP error may be sent for the well-formed frame b, parsed as p.
//
// It is false for ICMP errors, non-first fragments, and non-unicast sources or destinations (RFC 1122, section 3.2.2;
// RFC 4443, section 2.4(e)). It is also false for IPv4 without DF. RFC 4443 allows errors for multicast packets, but
// here they would have a multicast source address.
func Answerable(b []byte, p *frame.Parsed) bool {
	eth := header.Ethernet(b)
	if eth.Dst().IsMulticast() || eth.Dst().IsZero() {
		return false
	}
	switch p.L3 {
	case frame.IPv4:
		ip := header.IPv4(b[p.L3Off:])
		if !ip.DontFragment() || ip.FragmentOffset() != 0 || !unicast4(ip.Src()) || !unicast4(ip.Dst()) {
			return false
		}
		return p.Proto != header.ProtoICMP || !isError4(b, int(p.L3Off)+ip.HeaderLen())
	case frame.IPv6:
		ip := header.IPv6(b[p.L3Off:])
		if !unicast6(ip.Src()) || !unicast6(ip.Dst()) {
			return false
		}
		off, first := int(p.L4Off), true
		if p.Fragment {
			off, first = fragmentPayload(b, p)
		}
		switch p.Proto {
		case header.ProtoHopByHop, header.ProtoRouting, header.ProtoDestOpts, header.ProtoAH:
			return false // in a fragment, this header might hide an ICMP error
		case header.ProtoICMPv6:
			return first && !isError6(b, off)
		}
		return first
	}
	return false
}

// unicast4 reports whether ip is a usable unicast address.
func unicast4(ip netip.Addr) bool {
	const reserved = 240 // class E, and the broadcast address
	return !ip.IsUnspecified() && !ip.IsLoopback() && !ip.IsMulticast() && ip.As4()[0] < reserved
}

func unicast6(ip netip.Addr) bool {
	return !ip.IsUnspecified() && !ip.IsLoopback() && !ip.IsMulticast()
}

// isError4 reports whether the ICMP message at off is an error. A truncated message counts as one.
func isError4(b []byte, off int) bool {
	return off+header.ICMPLen > len(b) || header.ICMP(b[off:]).IsError()
}

func isError6(b []byte, off int) bool {
	return off == 0 || off+header.ICMPv6Len > len(b) || header.ICMPv6(b[off:]).IsError()
}

// fragmentPayload returns the offset after b's fragment header, and whether b is the first fragment. Parse must have
// validated the chain up to that header.
func fragmentPayload(b []byte, p *frame.Parsed) (off int, first bool) {
	next := header.IPv6(b[p.L3Off:]).NextHeader()
	off = int(p.L3Off) + header.IPv6Len
	for off+header.IPv6ExtMinLen <= len(b) {
		if next != header.ProtoFragment {
			h := header.IPv6Extension(b[off:])
			next, off = h.NextHeader(), off+h.Len(next)
			continue
		}
		word := binary.BigEndian.Uint16(b[off+2:])
		off += header.IPv6FragmentLen
		if word != 0 { // 0 is an atomic fragment; another fragment header may follow
			return off, word&0xfff8 == 0
		}
		next = b[off-header.IPv6FragmentLen]
	}
	return 0, false
}
