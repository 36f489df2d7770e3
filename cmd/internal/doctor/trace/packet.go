package trace

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep"
)

// Flow identifies the packets of one direction of a connection. A ping of either family has the protocol header.ProtoICMP, and
// its identifier as the client's port.
type Flow struct {
	Protocol uint8
	Src, Dst netip.AddrPort
}

// protoNeighbor is the protocol of ARP and neighbour discovery. A request goes to the address that it asks for.
const protoNeighbor = 255

func (f Flow) reverse() Flow { return Flow{f.Protocol, f.Dst, f.Src} }

func (f Flow) valid() bool { return f.Dst.Addr().IsValid() }

// Packet returns a packet of the flow.
func (f Flow) Packet() *vtep.Packet {
	return &vtep.Packet{Src: f.Src.Addr(), Dst: f.Dst.Addr(), Protocol: f.Protocol, SrcPort: f.Src.Port(), DstPort: f.Dst.Port()}
}

// endpoint formats one end of the flow.
func (f Flow) endpoint(a netip.AddrPort) string {
	if f.Protocol == header.ProtoTCP || f.Protocol == header.ProtoUDP {
		return a.String()
	}
	return a.Addr().String()
}

// kind is the function of a packet in its connection.
type kind uint8

const (
	opening   kind = iota // a SYN, an echo request, a neighbour request or any datagram
	answering             // a SYN-ACK, an echo reply or a neighbour's answer
	resetting
	following // any other TCP segment
	reporting // an ICMP error
)

// packet has the headers of a captured packet. If it is encapsulated, they are the inner ones.
type packet struct {
	Flow
	kind           kind
	token          uint32 // identifies an opening packet across NAT; the reply of TCP has it too
	size           int    // the length of the IP packet, in bytes
	ttl            uint8
	srcMAC, dstMAC addr.MAC
	query          bool // it is a DNS query with the ID of a test packet

	outer Flow // VXLAN or IPIP; invalid without
	vni   uint32

	// These describe an ICMP error.
	complaint rawip.Complaint
	quoted    *packet
}

// handled returns the flow that the IP stack sees.
func (p *packet) handled() Flow {
	if p.outer.valid() {
		return p.outer
	}
	return p.Flow
}

var be = binary.BigEndian

// maxDepth admits an ICMP error in a tunnel that quotes a packet in a tunnel.
const maxDepth = 3

func parseFrame(b []byte, depth int) (p packet, ok bool) {
	if len(b) < header.EthernetLen {
		return p, false
	}
	switch body := b[header.EthernetLen:]; be.Uint16(b[12:]) {
	case unix.ETH_P_IP, unix.ETH_P_IPV6:
		p, ok = parseIP(body, depth)
	case unix.ETH_P_ARP:
		ok = len(body) >= header.ARPLen
		if ok {
			p.Flow = Flow{protoNeighbor, portless(body[14:18]), portless(body[24:28])}
			if be.Uint16(body[6:]) != 1 {
				p.kind = answering
			}
		}
	}
	if p.outer.Protocol != header.ProtoUDP {
		p.dstMAC, p.srcMAC = addr.MAC(b), addr.MAC(b[6:])
	}
	return p, ok
}

func portless(b []byte) netip.AddrPort {
	a, _ := netip.AddrFromSlice(b)
	return netip.AddrPortFrom(a, 0)
}

// parseIP reads a packet that may be truncated after the first 8 bytes of its payload, as in an ICMP error.
func parseIP(b []byte, depth int) (p packet, ok bool) {
	if depth > maxDepth {
		return p, false
	}
	ip := rawip.Parse(b)
	body := ip.Body
	if len(body) < header.UDPLen {
		return p, false
	}
	p.Flow, p.size, p.ttl = Flow{ip.Protocol, netip.AddrPortFrom(ip.Src, 0), netip.AddrPortFrom(ip.Dst, 0)}, ip.Size, ip.TTL
	// Up to 8 bytes after the UDP or ICMP header go into the token. The end of a short frame may be padding, which must not.
	const sampleLen = 8
	headerLen := len(b) - len(body)
	payloadLen := max(0, min(p.size-headerLen, len(body))-header.UDPLen)
	sample := body[header.UDPLen:][:min(payloadLen, sampleLen)]

	switch p.Protocol {
	case header.ProtoTCP:
		p.setPorts(be.Uint16(body), be.Uint16(body[2:]))
		p.readTCP(body)
		return p, true
	case header.ProtoUDP:
		p.setPorts(be.Uint16(body), be.Uint16(body[2:]))
		if inner, ok := parseVXLAN(body[header.UDPLen:], depth); ok {
			inner.outer = p.Flow
			return inner, true
		}
		const isResponse = 0x80 // the QR bit of DNS
		p.query = len(sample) > 2 && be.Uint16(sample) == queryID && sample[2]&isResponse == 0
		udpLength := body[4:6]
		p.token = digest(ip.ID, udpLength, sample)
		return p, true
	case unix.IPPROTO_IPIP:
		inner, ok := parseIP(body, depth+1)
		inner.outer = p.Flow
		return inner, ok
	case header.ProtoICMP, header.ProtoICMPv6:
		ok = p.readICMP(body, sample, depth)
		return p, ok
	}
	return p, false
}

func (p *packet) setPorts(src, dst uint16) {
	p.Src = netip.AddrPortFrom(p.Src.Addr(), src)
	p.Dst = netip.AddrPortFrom(p.Dst.Addr(), dst)
}

// parseVXLAN reads the inner packet of a UDP payload, if that looks like VXLAN.
func parseVXLAN(b []byte, depth int) (inner packet, ok bool) {
	if len(b) <= header.VXLANLen || !header.VXLAN(b).ValidVNI() {
		return inner, false
	}
	inner, ok = parseFrame(b[header.VXLANLen:], depth+1)
	inner.vni = be.Uint32(b[4:]) >> 8
	return inner, ok
}

// readICMP reads a ping, neighbour discovery or an error, of either family. It reports false for any other message.
func (p *packet) readICMP(b, sample []byte, depth int) bool {
	const targetEnd = header.NDNeighborLen
	six, complaint := p.Protocol == header.ProtoICMPv6, rawip.ComplaintOf(p.Protocol, b[0], b[1])
	switch t := b[0]; {
	case !six && t == header.ICMPEcho, six && t == header.ICMPv6Echo:
		p.setPorts(be.Uint16(b[4:]), 0)
		sequence := b[6:8]
		p.Protocol, p.token = header.ProtoICMP, digest(sequence, sample)
	case !six && t == header.ICMPEchoReply, six && t == header.ICMPv6EchoReply:
		p.setPorts(0, be.Uint16(b[4:]))
		p.Protocol, p.kind = header.ProtoICMP, answering
	case six && t == header.ICMPv6NeighborSol && len(b) >= targetEnd:
		p.Protocol, p.Dst = protoNeighbor, portless(b[8:targetEnd])
	case six && t == header.ICMPv6NeighborAdv && len(b) >= targetEnd:
		p.Protocol, p.kind = protoNeighbor, answering
		p.Src = portless(b[8:targetEnd])
	case complaint != "":
		quoted, ok := parseIP(b[header.ICMPLen:], depth+1)
		p.Protocol, p.kind = header.ProtoICMP, reporting
		p.complaint, p.quoted = complaint, &quoted
		return ok
	default:
		return false
	}
	return true
}

func (p *packet) readTCP(b []byte) {
	p.token = be.Uint32(b[4:])
	if len(b) < header.TCPMinLen {
		return
	}
	switch flags := b[13]; {
	case flags&header.TCPRst != 0:
		p.kind, p.token = resetting, be.Uint32(b[8:])-1
	case flags&header.TCPSyn == 0:
		p.kind = following
	case flags&header.TCPAck != 0:
		p.kind, p.token = answering, be.Uint32(b[8:])-1
	}
}

func digest(parts ...[]byte) uint32 {
	h := fnv.New32a()
	for _, b := range parts {
		h.Write(b)
	}
	return h.Sum32()
}
