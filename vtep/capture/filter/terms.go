package filter

import (
	"encoding/binary"
	"net"
	"net/netip"

	"golang.org/x/net/bpf"
)

// Protocol numbers, and field offsets from the start of a frame.
const (
	typeIPv4, typeIPv6, typeARP                                         = 0x0800, 0x86dd, 0x0806
	protoICMP, protoTCP, protoUDP, protoFragment, protoICMP6, protoSCTP = 1, 6, 17, 44, 58, 132

	atMACTo, atMACFrom, atType              = 0, 6, 12
	atIPv4                                  = 14
	atIPv4Offset, atIPv4Proto               = atIPv4 + 6, atIPv4 + 9
	atIPv4From, atIPv4To                    = atIPv4 + 12, atIPv4 + 16
	atARPFrom, atARPTo                      = 28, 38
	atIPv6Next, atIPv6From, atIPv6To        = 20, 22, 38
	atIPv6Behind                            = 54
	fromPort, toPort                 uint32 = 0, 2 // in a transport header
	offsetMask                              = 0x1fff
)

// direction selects whether the source, the destination, either or both must match.
type direction int

const (
	eitherWay direction = iota // one of them
	from
	to
	bothWays
)

// fields combines the tests of the source and destination fields.
func (d direction) fields(sender, receiver term) term {
	switch d {
	case from:
		return sender
	case to:
		return receiver
	case bothWays:
		return both{sender, receiver}
	}
	return either{sender, receiver}
}

// field compares a masked field of the frame with value.
func field(at uint32, size int, mask, value uint32) test {
	t := test{load: []bpf.Instruction{bpf.LoadAbsolute{Off: at, Size: size}}, value: value & mask}
	if mask != 1<<(8*size)-1 {
		t.load = append(t.load, bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: mask})
	}
	return t
}

func etherType(t uint32) term { return field(atType, 2, 0xffff, t) }

func ipv4() term { return etherType(typeIPv4) }
func ipv6() term { return etherType(typeIPv6) }

func proto4(p uint32) term { return both{ipv4(), field(atIPv4Proto, 1, 0xff, p)} }

// proto6 matches an IPv6 next header. It skips a fragment header, but no other extension header.
func proto6(p uint32) term {
	next := func(at, p uint32) term { return field(at, 1, 0xff, p) }
	return both{ipv6(), either{next(atIPv6Next, p), both{next(atIPv6Next, protoFragment), next(atIPv6Behind, p)}}}
}

func proto(p uint32) term { return either{proto6(p), proto4(p)} }

// prefix matches if the address at an offset is in p.
func prefix(at uint32, p netip.Prefix) term {
	a, mask := p.Addr().AsSlice(), net.CIDRMask(p.Bits(), p.Addr().BitLen())
	var words []term
	for i := 0; i < len(a) && (i == 0 || mask[i] != 0); i += 4 {
		words = append(words, field(at+uint32(i), 4, binary.BigEndian.Uint32(mask[i:]), binary.BigEndian.Uint32(a[i:])))
	}
	return every(words...)
}

// address matches IP and ARP packets to or from a prefix. only restricts the EtherType unless it is 0.
func address(d direction, only uint32, p netip.Prefix) term {
	if p.Addr().Is6() {
		return both{ipv6(), d.fields(prefix(atIPv6From, p), prefix(atIPv6To, p))}
	}
	ip := both{ipv4(), d.fields(prefix(atIPv4From, p), prefix(atIPv4To, p))}
	arp := both{etherType(typeARP), d.fields(prefix(atARPFrom, p), prefix(atARPTo, p))}
	switch only {
	case typeIPv4:
		return ip
	case typeARP:
		return arp
	}
	return either{ip, arp}
}

func mac(at uint32, m net.HardwareAddr) term {
	return both{field(at+2, 4, 0xffffffff, binary.BigEndian.Uint32(m[2:])), field(at, 2, 0xffff, uint32(binary.BigEndian.Uint16(m)))}
}

// ports matches packets of the given transport protocols to or from a port range. Non-first fragments never match.
func ports(d direction, transports []uint32, first, last uint32) term {
	within := func(load ...bpf.Instruction) term {
		if first == last {
			return test{load, bpf.JumpEqual, first}
		}
		return both{test{load, bpf.JumpGreaterOrEqual, first}, test{nil, bpf.JumpLessOrEqual, last}}
	}
	port4 := func(which uint32) term {
		return within(bpf.LoadMemShift{Off: atIPv4}, bpf.LoadIndirect{Off: atIPv4 + which, Size: 2})
	}
	port6 := func(which uint32) term { return within(bpf.LoadAbsolute{Off: atIPv6Behind + which, Size: 2}) }
	var one4, one6 []term
	for _, p := range transports {
		one4 = append(one4, field(atIPv4Proto, 1, 0xff, p))
		one6 = append(one6, field(atIPv6Next, 1, 0xff, p))
	}
	whole := test{[]bpf.Instruction{bpf.LoadAbsolute{Off: atIPv4Offset, Size: 2}}, bpf.JumpBitsNotSet, offsetMask}
	return either{
		every(ipv6(), some(one6...), d.fields(port6(fromPort), port6(toPort))),
		every(ipv4(), some(one4...), whole, d.fields(port4(fromPort), port4(toPort))),
	}
}

// keyword returns the term for a keyword that takes no value, or nil.
func keyword(word string) term {
	switch word {
	case "ip":
		return ipv4()
	case "ip6":
		return ipv6()
	case "arp":
		return etherType(typeARP)
	case "tcp":
		return proto(protoTCP)
	case "udp":
		return proto(protoUDP)
	case "sctp":
		return proto(protoSCTP)
	case "icmp":
		return proto4(protoICMP)
	case "icmp6":
		return proto6(protoICMP6)
	case "broadcast":
		return mac(atMACTo, net.HardwareAddr{0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	case "multicast":
		return not{field(atMACTo, 1, 1, 0)}
	}
	return nil
}
