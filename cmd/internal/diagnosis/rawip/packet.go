package rawip

import (
	"cmp"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/header"
)

// Packet is an IP packet, which may be truncated.
type Packet struct {
	Protocol uint8
	Src, Dst netip.Addr
	Size     int // in bytes, as its header says
	TTL      uint8
	ID       []byte // the IPv4 ID, or the IPv6 flow label
	Body     []byte // what follows the header
}

// Parse returns the zero value if b is no IP packet, or an IPv4 fragment other than the first. Such a fragment of IPv6 has the protocol
// of the fragment header.
func Parse(b []byte) (p Packet) {
	four, six := header.IPv4(b), header.IPv6(b)
	switch {
	case len(b) >= header.IPv4MinLen && four.Version() == 4 && four.FragmentOffset() == 0:
		p = Packet{four.Protocol(), four.Src(), four.Dst(), int(four.TotalLen()), four.TTL(), b[4:6], b[min(four.HeaderLen(), len(b)):]}
	case len(b) >= header.IPv6Len && six.Version() == 6:
		size := header.IPv6Len + int(six.PayloadLen())
		p = Packet{six.NextHeader(), six.Src(), six.Dst(), size, six.HopLimit(), b[1:4], b[header.IPv6Len:]}
	}
	fragment := header.IPv6Fragment(p.Body)
	if p.Src.Is6() && p.Protocol == header.ProtoFragment && len(fragment) >= header.IPv6FragmentLen && fragment.Offset() == 0 {
		p.Protocol, p.Body = fragment.NextHeader(), p.Body[header.IPv6FragmentLen:]
	}
	return p
}

// HeaderLen returns the length of an IP header without options, in bytes.
func HeaderLen(a netip.Addr) int {
	if a.Is4() {
		return header.IPv4MinLen
	}
	return header.IPv6Len
}

// Complaint says what an ICMP error reports.
type Complaint string

// The values of Complaint.
const (
	NoRoute    Complaint = "network unreachable"
	NoHost     Complaint = "host unreachable"
	NoPort     Complaint = "port unreachable"
	TooBig     Complaint = "packet too big"
	Prohibited Complaint = "administratively prohibited"
	Expired    Complaint = "time exceeded"
	Incomplete Complaint = "fragment reassembly time exceeded"
)

// ComplaintOf reads the type and the code of ICMP (RFC 792) or ICMPv6 (RFC 4443). It returns "" for any other message.
func ComplaintOf(protocol, kind, code uint8) Complaint {
	const reassemblyCode = 1
	switch six := protocol == header.ProtoICMPv6; {
	case !six && kind == header.ICMPUnreachable:
		return cmp.Or(map[uint8]Complaint{0: NoRoute, 1: NoHost, 3: NoPort, 4: TooBig}[code], Prohibited)
	case six && kind == header.ICMPv6Unreachable:
		return cmp.Or(map[uint8]Complaint{0: NoRoute, 3: NoHost, 4: NoPort}[code], Prohibited)
	case six && kind == header.ICMPv6PacketTooBig:
		return TooBig
	case !six && kind == header.ICMPTimeExceeded, six && kind == header.ICMPv6TimeExceeded:
		if code == reassemblyCode {
			return Incomplete
		}
		return Expired
	}
	return ""
}
