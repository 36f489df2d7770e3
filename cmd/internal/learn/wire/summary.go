package wire

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// number returns the value of a field of a header, or 0 if it has none of that name.
func (p Packet) number(h Header, field string) uint64 { return number(p.Bytes(h.Field(field))) }

func (p Packet) address(h Header, field string) netip.Addr {
	a, _ := netip.AddrFromSlice(p.Bytes(h.Field(field)))
	return a
}

// ipPacket is what IPv4 and IPv6 have in common.
type ipPacket struct {
	Header
	source, destination netip.Addr
	size                int    // with the header
	id                  string // of fragments
	fragment, later     bool   // later: a fragment, but not the first
	df                  bool   // routers must not fragment it
}

// ip returns the well-formed IP header inside or outside the tunnel.
func (p Packet) ip(inner bool) (ipPacket, bool) {
	for i, h := range p.Headers {
		if h.Inner != inner || h.Problem != "" || (h.Kind != IPv4 && h.Kind != IPv6) {
			continue
		}
		ip := ipPacket{Header: h, source: p.address(h, "source IP"), destination: p.address(h, "destination IP")}
		if h.Kind == IPv4 {
			flags := p.number(h, "flags, offset")
			ip.size, ip.id = int(p.number(h, "total length")), h.Field("identification").Value
			ip.fragment, ip.later, ip.df = flags&0x3fff != 0, flags&0x1fff != 0, flags&0x4000 != 0
			return ip, true
		}
		ip.size, ip.df = h.Len+int(p.number(h, "payload length")), true
		if i+1 < len(p.Headers) && p.Headers[i+1].Kind == Extension {
			next := p.Headers[i+1]
			ip.id = next.Field("identification").Value
			ip.fragment, ip.later = ip.id != "", p.number(next, "flags, offset")>>3 != 0
		}
		return ip, true
	}
	return ipPacket{}, false
}

// content returns the header that says what a datagram is about: the first one in the inner frame that is not merely an
// envelope, or else the innermost.
func (p Packet) content() Header {
	var last Header
	for _, h := range p.Headers {
		switch h.Kind {
		case Payload, Padding:
			continue
		case ARP, ICMP, ICMPv6, TCP, UDP:
			if h.Inner {
				return h
			}
		}
		last = h
	}
	return last
}

// class groups datagrams that may displace each other.
type class struct {
	kind Kind
	// asks is true of what somebody sends on purpose, and false of replies, acknowledgements and housekeeping.
	asks bool
}

// housekeeping has the lengths by which encrypted frames are taken for background traffic: ARP, an IGMP report, a bare TCP
// acknowledgement, a router solicitation, neighbour discovery, and multicast reports of one to four groups.
var housekeeping = []int{42, 54, 66, 70, 78, 86, 90, 110, 130, 150}

// classify returns the class of a datagram, or says that it is background chatter.
func classify(p Packet) (c class, chatter bool) {
	const (
		ephemeral = 32768 // Linux's lowest source port
		syn, ack  = 0x02, 0x10
		igmp      = 2
	)
	h := p.content()
	c.kind = h.Kind
	if vxlan, ok := p.Find(VXLAN, false); ok && p.number(vxlan, "VNI") == 0 { // overlayd's tests of the underlay
		for rest := window(p.Data, vxlan.Offset, 128); len(rest) > 0; rest = rest[1:] {
			chatter = chatter || probe.Is(rest)
		}
	}
	fromServer := p.number(h, "source port") < ephemeral && p.number(h, "destination port") >= ephemeral
	switch t := p.number(h, "type"); h.Kind {
	case Probe:
		chatter = true
	case ICMP:
		c.asks = t == 8
	case ICMPv6:
		c.asks, chatter = t == 128, t >= 130 && t <= 137 || t == 143
	case ARP: // a unicast request only refreshes an entry, and a gratuitous one announces
		frame, _ := p.Find(Ethernet, true)
		c.asks = p.number(h, "operation") == 1 && p.number(frame, "destination MAC") == 1<<48-1 &&
			!bytes.Equal(p.Bytes(h.Field("sender IP")), p.Bytes(h.Field("target IP")))
	case TCP:
		_, carries := p.Find(Payload, true)
		c.asks = !fromServer && (carries || p.number(h, "length, flags")&(syn|ack) == syn)
	case UDP:
		c.asks = !fromServer
	case Encrypted:
		c.asks = !slices.Contains(housekeeping, h.Field("ciphertext").Len-8) // less the VXLAN header
	default:
		ip, _ := p.ip(true)
		c.asks, chatter = !ip.later, chatter || h.Kind == IPv4 && p.number(h, "protocol") == igmp
	}
	return c, chatter
}

// summary says in a line what a datagram carries.
func (p Packet) summary() string {
	h := p.content()
	ip, isIP := p.ip(true)
	between := fmt.Sprintf("%v > %v", ip.source, ip.destination)
	switch {
	case h.Kind == Encrypted:
		return "encrypted frame"
	case h.Problem != "" || !h.Inner:
		return "malformed datagram"
	case h.Kind == ARP && p.number(h, "operation") == 1:
		return fmt.Sprintf("ARP request: who has %s?", h.Field("target IP").Value)
	case h.Kind == ARP:
		return fmt.Sprintf("ARP reply from %s", h.Field("sender IP").Value)
	case h.Kind == ICMP || h.Kind == ICMPv6:
		what := h.Field("type").Value
		if _, name, ok := strings.Cut(what, "("); ok {
			what = strings.TrimSuffix(name, ")")
		}
		return fmt.Sprintf("%s %s %s", h.Kind, what, between)
	case h.Kind == TCP || h.Kind == UDP:
		port := func(a netip.Addr, field string) netip.AddrPort {
			return netip.AddrPortFrom(a, uint16(p.number(h, field)))
		}
		from, to := port(ip.source, "source port"), port(ip.destination, "destination port")
		return strings.TrimSpace(fmt.Sprintf("%s %v > %v %s", h.Kind, from, to, h.Field("length, flags").Value))
	case ip.later:
		return fmt.Sprintf("%s fragment %s", ip.Kind, between)
	case isIP:
		return fmt.Sprintf("%s %s", ip.Kind, between)
	}
	return fmt.Sprintf("a frame of EtherType 0x%04x", p.number(h, "EtherType"))
}

// size returns the length of the outer IP packet before fragmentation.
func (p Packet) size() int {
	ip, _ := p.ip(false)
	if udp, ok := p.Find(UDP, false); ok && ip.fragment {
		return ip.Len + int(p.number(udp, "length"))
	}
	return ip.size
}
