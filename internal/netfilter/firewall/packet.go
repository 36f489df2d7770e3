package firewall

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
)

// State is a conntrack state, as its bit in nftables.
type State uint32

// The values of State.
const (
	Invalid     State = 1
	Established State = 2
	Related     State = 4
	New         State = 8
	Untracked   State = 64
)

// Packet is a packet whose payload is unknown. Addresses, ports and the protocol are unknown if they are zero.
type Packet struct {
	In, Out            string // devices; a trailing * stands for any rest
	Src, Dst           netip.Addr
	Protocol           byte // unix.IPPROTO_ICMP is a ping of either family
	SrcPort, DstPort   uint16
	Payload            string // the known beginning of a UDP payload, or of an ICMP message that is no ping
	Mark               uint32
	State              State      // zero = New
	Reply              bool       // it goes from the server to the client
	FromLocal, ToLocal bool       // the address belongs to this namespace
	DNAT               bool       // its connection is translated
	Masquerade         netip.Addr // its source after SNAT, if a rule does that

	// Class makes the packet stand for all traffic between its devices. A rule with unknown matches then counts only if it
	// accepts, and names one of the devices or established connections.
	Class bool
	// Lasting asks for a result that holds until the rules change. The content of a set with timeouts or dynamic elements is
	// then unknown.
	Lasting bool

	metadata
	to netip.AddrPort // the DNAT that conntrack applies
}

// Answer returns the reply to p.
func (p Packet) Answer() Packet {
	return Packet{
		In: p.Out, Out: p.In, Src: p.Dst, Dst: p.Src, Protocol: p.Protocol, SrcPort: p.DstPort, DstPort: p.SrcPort,
		State: Established, Reply: true, FromLocal: p.ToLocal, ToLocal: p.FromLocal, DNAT: p.DNAT,
	}
}

// translate applies DNAT.
func (p *Packet) translate(to netip.AddrPort) {
	p.ToLocal = p.ToLocal && p.Dst == to.Addr() || to.Addr().IsLoopback()
	p.Dst, p.DstPort = to.Addr(), to.Port()
}

// truth says whether a match holds. min is "and", max is "or".
type truth int8

const no, unknown, yes truth = -1, 0, 1

func truthOf(b bool) truth {
	if b {
		return yes
	}
	return no
}

func (t truth) unless(inverted bool) truth {
	if inverted {
		return -t
	}
	return t
}

// value is a string of partly known bits. Those past its end are unknown.
type value []octet

// octet is a partly known byte. Unknown bits are zero in both bits and known.
type octet struct{ bits, known byte }

func exact(b ...byte) value {
	v := make(value, len(b))
	for i := range b {
		v[i] = octet{b[i], 0xff}
	}
	return v
}

func native(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// slice returns a copy of n bytes.
func (v value) slice(at, n int) value {
	out := make(value, n)
	copy(out, v[min(at, len(v)):])
	return out
}

// bounds returns the minimum and maximum possible value of v.
func (v value) bounds() (low, high []byte) {
	for _, o := range v {
		low, high = append(low, o.bits), append(high, o.bits|^o.known)
	}
	return low, high
}

// bytes returns nil unless all bits are known.
func (v value) bytes() []byte {
	if low, high := v.bounds(); bytes.Equal(low, high) {
		return low
	}
	return nil
}

func (v value) equals(b []byte) truth {
	is := yes
	for i, o := range v.slice(0, len(b)) {
		if b[i]&o.known != o.bits {
			return no
		} else if o.known != 0xff {
			is = unknown
		}
	}
	return is
}

// within compares in network byte order.
func (v value) within(first, last []byte) truth {
	switch low, high := v.slice(0, len(first)).bounds(); {
	case bytes.Compare(high, first) < 0, bytes.Compare(low, last) > 0:
		return no
	case bytes.Compare(low, first) >= 0 && bytes.Compare(high, last) <= 0:
		return yes
	}
	return unknown
}

// or returns the bits that v and o share. The others become unknown.
func (v value) or(o value) value {
	out := o.slice(0, len(v))
	for i := range out {
		known := v[i].known & out[i].known &^ (v[i].bits ^ out[i].bits)
		out[i] = octet{v[i].bits & known, known}
	}
	return out
}

// masked returns v & mask ^ xor.
func (v value) masked(mask, xor []byte) value {
	v, x := v.slice(0, len(mask)), exact(xor...).slice(0, len(mask))
	for i, o := range v {
		known := o.known | ^mask[i]
		v[i] = octet{(o.bits&mask[i] ^ x[i].bits) & known, known}
	}
	return v
}

func deviceValue(name string) value {
	if prefix, ok := strings.CutSuffix(name, "*"); ok {
		return exact([]byte(prefix)...).slice(0, unix.IFNAMSIZ)
	}
	return exact(nft.DeviceName(name)...)
}

func addressValue(a netip.Addr) value { return exact(a.AsSlice()...) }

func portValue(port uint16) value {
	if port == 0 {
		return make(value, 2)
	}
	return exact(nft.U16(port)...)
}

func (p *Packet) protocol() value {
	switch {
	case p.Protocol == 0:
		return make(value, 1)
	case p.Protocol == unix.IPPROTO_ICMP && p.Dst.Is6():
		return exact(unix.IPPROTO_ICMPV6)
	}
	return exact(p.Protocol)
}

// network returns the IP header.
func (p *Packet) network() value {
	switch {
	case p.Dst.Is4():
		unfragmented := value{{0, 0x3f}, {0, 0xff}}
		return slices.Concat(
			exact(0x45).slice(0, 6),
			unfragmented.slice(0, 3),
			p.protocol().slice(0, 3),
			addressValue(p.Src).slice(0, 4),
			addressValue(p.Dst),
		)
	case p.Dst.Is6():
		return slices.Concat(make(value, 6), p.protocol().slice(0, 2), addressValue(p.Src).slice(0, 16), addressValue(p.Dst))
	}
	return nil
}

// tcpFlagsAt is an offset in the TCP header.
const tcpFlagsAt = 13

const tcpHeaderLen, udpHeaderLen = 20, 8

// whole returns the packet from its IP header on.
func (p *Packet) whole() value {
	if !p.Dst.IsValid() {
		return nil
	}
	return append(p.network(), p.transport()...)
}

// transport returns the header of a ping, a datagram, or a segment of the TCP handshake.
func (p *Packet) transport() value {
	ports := slices.Concat(portValue(p.SrcPort), portValue(p.DstPort))
	switch p.Protocol {
	case unix.IPPROTO_ICMP:
		if p.Payload != "" {
			return exact([]byte(p.Payload)...)
		}
		echo := map[[2]bool]byte{{false, false}: 8, {false, true}: 0, {true, false}: 128, {true, true}: 129}
		return exact(echo[[2]bool{p.Dst.Is6(), p.Reply}], 0)
	case unix.IPPROTO_TCP:
		const syn, ack = 0x02, 0x10
		flags := byte(syn)
		if p.Reply {
			flags |= ack
		} else if p.State == Established {
			flags = ack
		}
		return append(ports.slice(0, tcpFlagsAt), exact(flags)...).slice(0, tcpHeaderLen)
	}
	return append(ports.slice(0, udpHeaderLen), exact([]byte(p.Payload)...)...)
}

// addressType returns RTN_LOCAL or RTN_UNICAST.
func (p *Packet) addressType(source bool) uint32 {
	if source && p.FromLocal || !source && p.ToLocal {
		return unix.RTN_LOCAL
	}
	return unix.RTN_UNICAST
}
