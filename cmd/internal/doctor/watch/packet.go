package watch

import (
	"encoding/binary"
	"net/netip"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
	"github.com/overlayd/overlayd/dataplane/header"
)

var be = binary.BigEndian

const dnsPort = 53

// packet is a TCP segment, a datagram, or an ICMP error about one.
type packet struct {
	protocol facts.Protocol // TCP or UDP
	src, dst netip.AddrPort // for an ICMP error, those of the packet that it quotes
	flags    uint8          // of TCP
	seq, ack uint32
	payload  []byte        // of UDP; it is valid until the next read
	icmp     facts.Outcome // what an ICMP error reports; "" for other packets
	reporter netip.Addr    // the sender of an ICMP error
}

// parse reads an IP packet, which may be truncated. It reports false for a packet that says nothing about an attempt.
func parse(b []byte) (p packet, ok bool) {
	ip := rawip.Parse(b)
	if ip.Protocol != header.ProtoICMP && ip.Protocol != header.ProtoICMPv6 {
		return parseTransport(ip)
	}
	if len(ip.Body) < header.ICMPLen {
		return p, false
	}
	p, ok = parseTransport(rawip.Parse(ip.Body[header.ICMPLen:]))
	p.icmp, p.reporter = icmpOutcome(ip.Protocol, ip.Body[0], ip.Body[1]), ip.Src
	return p, ok && p.icmp != ""
}

// parseTransport needs only the 8 bytes that every ICMP error quotes.
func parseTransport(ip rawip.Packet) (p packet, ok bool) {
	b := ip.Body
	if len(b) < header.UDPLen {
		return p, false
	}
	p.src, p.dst = netip.AddrPortFrom(ip.Src, be.Uint16(b)), netip.AddrPortFrom(ip.Dst, be.Uint16(b[2:]))
	switch ip.Protocol {
	case header.ProtoUDP:
		p.protocol, p.payload = facts.UDP, b[header.UDPLen:]
	case header.ProtoTCP:
		p.protocol, p.seq = facts.TCP, be.Uint32(b[4:])
		if len(b) >= header.TCPMinLen {
			p.ack, p.flags = be.Uint32(b[8:]), b[13]
		}
	default:
		return p, false
	}
	return p, true
}

// icmpOutcome returns "" for a message that ends no attempt, such as "packet too big". A reassembly timeout is one of those: the first
// fragment has arrived, so there is a route.
func icmpOutcome(protocol, kind, code uint8) facts.Outcome {
	switch rawip.ComplaintOf(protocol, kind, code) {
	case rawip.NoRoute, rawip.NoHost, rawip.Expired:
		return facts.Unroutable
	case rawip.NoPort, rawip.Prohibited:
		return facts.Refused
	}
	return ""
}

func (p *packet) isSYN() bool { return p.flags&(header.TCPSyn|header.TCPAck) == header.TCPSyn }

func (p *packet) isSYNACK() bool {
	return p.flags&(header.TCPSyn|header.TCPAck) == header.TCPSyn|header.TCPAck
}

// toServer guesses the direction of a packet from the packet alone.
func (p *packet) toServer() bool {
	if p.isSYN() || p.isSYNACK() {
		return p.isSYN()
	}
	if resolver.IsDocker(p.dst.Addr()) || resolver.IsDocker(p.src.Addr()) {
		return resolver.IsDocker(p.dst.Addr())
	}
	return p.dst.Port() <= p.src.Port()
}

// asClientSees undoes the DNAT by which Docker leads DNS to a random port of its resolver.
func asClientSees(server netip.AddrPort) netip.AddrPort {
	if resolver.IsDocker(server.Addr()) {
		return netip.AddrPortFrom(server.Addr(), dnsPort)
	}
	return server
}

// message is what the watcher needs of a DNS message.
type message struct {
	id        uint16
	response  bool
	name      string // in lower case, and without the last dot unless it is the root
	kind      dnsmessage.Type
	code      dnsmessage.RCode
	hasAnswer bool         // it has a record of the kind, or it is truncated
	addresses []netip.Addr // of the answer
}

// parseDNS reads a message with one question. It may be truncated after that.
func parseDNS(b []byte) (m message, ok bool) {
	const maxAddresses = 8
	var p dnsmessage.Parser
	h, err := p.Start(b)
	if err != nil || h.OpCode != 0 {
		return m, false
	}
	q, err := p.Question()
	if err != nil || p.SkipAllQuestions() != nil {
		return m, false
	}
	m = message{id: h.ID, response: h.Response, name: strings.ToLower(q.Name.String()), kind: q.Type, code: h.RCode, hasAnswer: h.Truncated}
	if m.name != "." {
		m.name = strings.TrimSuffix(m.name, ".")
	}
	for len(m.addresses) < maxAddresses {
		record, err := p.Answer()
		if err != nil {
			m.hasAnswer = m.hasAnswer || err != dnsmessage.ErrSectionDone // the capture ends early
			break
		}
		m.hasAnswer = m.hasAnswer || record.Header.Type == m.kind
		switch body := record.Body.(type) {
		case *dnsmessage.AResource:
			m.addresses = append(m.addresses, netip.AddrFrom4(body.A))
		case *dnsmessage.AAAAResource:
			m.addresses = append(m.addresses, netip.AddrFrom16(body.AAAA))
		}
	}
	return m, true
}

// outcome judges a response. Only a missing address is a failure: programs ask for other records, and for IPv6 addresses, in case
// there are any. The result is "" for such an empty response.
func (m *message) outcome() facts.Outcome {
	wantsAddress := m.kind == dnsmessage.TypeA || m.kind == dnsmessage.TypeAAAA
	switch {
	case m.code == dnsmessage.RCodeSuccess && m.hasAnswer:
		return facts.Answered
	case m.code == dnsmessage.RCodeServerFailure && (wantsAddress || m.name == "."):
		return facts.ServerFailure
	case !wantsAddress, m.code == dnsmessage.RCodeSuccess && m.kind == dnsmessage.TypeAAAA:
		return ""
	case m.code == dnsmessage.RCodeSuccess, m.code == dnsmessage.RCodeNameError:
		return facts.NoSuchName
	}
	return facts.ServerFailure
}
