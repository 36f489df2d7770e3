package forward

import (
	"encoding/binary"

	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/gso"
	"github.com/overlayd/overlayd/dataplane/header"
)

// faultReasons maps parser faults to drop reasons.
var faultReasons = [frame.NumFaults]DropReason{
	frame.Sound:        NotDropped,
	frame.Runt:         FrameRunt,
	frame.BadLength:    FrameBadLength,
	frame.BadSource:    FrameBadSource,
	frame.BadIPHeader:  IPBadHeader,
	frame.BadIPOption:  IPBadOption,
	frame.BadFragment:  IPBadFragment,
	frame.BadTCPOption: TCPBadOption,
}

// nested reports whether b is itself a datagram to the VXLAN port.
func nested(b []byte, p *frame.Parsed, port uint16) bool {
	return p.Proto == header.ProtoUDP && p.L4Off != 0 && binary.BigEndian.Uint16(b[p.L4Off+2:]) == port
}

// completeTunnelled finishes the checksum offload of a frame in a container's own VXLAN tunnel, and verifies b again. p must come from
// parsing b, whose checksum is wrong.
//
// Linux computes a tunnel's UDP checksum as if the device had already finished the checksum inside (local checksum offload). A virtual
// link finishes none. The tunnel's checksum still detects corruption, except in the bytes that the unfinished one would have covered.
func completeTunnelled(b []byte, p *frame.Parsed) gso.Checksum {
	start := int(p.PayloadOff) + header.VXLANLen
	if p.Proto != header.ProtoUDP || start > p.End {
		return gso.Wrong
	}
	tunnelled := b[start:p.End]
	var q frame.Parsed
	fault := q.Parse(tunnelled)
	if fault != frame.Sound || gso.Verify(tunnelled, &q) != gso.Partial {
		return gso.Wrong
	}
	gso.CompleteTransport(tunnelled, &q)
	return gso.Verify(b, p)
}

// innerECN returns the ECN field of the packet in b, or Not-ECT for a non-IP frame.
func innerECN(b []byte, p *frame.Parsed) uint8 {
	switch p.L3 {
	case frame.IPv4:
		return b[p.L3Off+1] & header.ECNMask
	case frame.IPv6:
		return b[p.L3Off+1] >> 4 & header.ECNMask
	}
	return header.ECNNotECT
}

// decapECN propagates the outer ECN field to the inner header (RFC 6040, figure 4). It returns false if the frame must
// be dropped, because the outer header is marked CE and the inner packet is Not-ECT.
func decapECN(b []byte, p *frame.Parsed, outer uint8) bool {
	outer &= header.ECNMask
	inner := innerECN(b, p)
	if p.L3 != frame.IPv4 && p.L3 != frame.IPv6 {
		return true
	}
	switch {
	case outer == header.ECNCE && inner == header.ECNNotECT:
		return false
	case outer == header.ECNCE && inner != header.ECNCE,
		outer == header.ECNECT1 && inner == header.ECNECT0:
		setECN(b, p, outer)
	}
	return true
}

func setECN(b []byte, p *frame.Parsed, ecn uint8) {
	ip := b[p.L3Off:]
	if p.L3 == frame.IPv6 {
		ip[1] = ip[1]&^(header.ECNMask<<4) | ecn<<4
		return
	}
	old := binary.BigEndian.Uint16(ip)
	ip[1] = ip[1]&^header.ECNMask | ecn
	sum := binary.BigEndian.Uint16(ip[10:])
	binary.BigEndian.PutUint16(ip[10:], checksum.Update(sum, old, binary.BigEndian.Uint16(ip)))
}
