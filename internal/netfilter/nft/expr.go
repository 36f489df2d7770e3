package nft

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// These functions return the parts of a rule. A match loads its value into register 1.

// U16 encodes a number in network byte order.
func U16(n uint16) []byte { return binary.BigEndian.AppendUint16(nil, n) }

// Equal matches if the loaded value begins with value.
func Equal(load expr.Any, value []byte) []expr.Any {
	return []expr.Any{load, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: value}}
}

// Masked matches if the bits of the loaded value that mask selects equal value.
func Masked(load expr.Any, mask, value []byte) []expr.Any {
	and := &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(mask)), Mask: mask, Xor: make([]byte, len(mask))}
	return append([]expr.Any{load}, Equal(and, value)...)
}

// Not inverts the last comparison of a match.
func Not(match []expr.Any) []expr.Any {
	last := *match[len(match)-1].(*expr.Cmp)
	last.Op = expr.CmpOpEq + expr.CmpOpNeq - last.Op
	return append(slices.Clip(match[:len(match)-1]), &last)
}

// Meta is "meta KEY VALUE".
func Meta(key expr.MetaKey, value ...byte) []expr.Any {
	return Equal(&expr.Meta{Key: key, Register: 1}, value)
}

// Protocol matches the transport protocol, behind any extension headers.
func Protocol(number byte) []expr.Any { return Meta(expr.MetaKeyL4PROTO, number) }

// DeviceName pads a name to the length that nftables compares.
func DeviceName(name string) []byte {
	return append([]byte(name), make([]byte, max(0, unix.IFNAMSIZ-len(name)))...)
}

// Device matches a device by name. A name that ends in * matches a prefix.
func Device(key expr.MetaKey, name string) []expr.Any {
	if prefix, ok := strings.CutSuffix(name, "*"); ok {
		return Meta(key, []byte(prefix)...)
	}
	return Meta(key, DeviceName(name)...)
}

// Field is a place in a header.
type Field struct {
	Base         expr.PayloadBase
	Offset, Size uint32 // bytes
}

// Network is a field of the IP or ARP header.
func Network(offset, size uint32) Field { return Field{expr.PayloadBaseNetworkHeader, offset, size} }

// Transport is a field of the header behind the IP header.
func Transport(offset, size uint32) Field {
	return Field{expr.PayloadBaseTransportHeader, offset, size}
}

// Source is the source address in the IP header of a's family.
func Source(a netip.Addr) Field {
	if a.Is4() {
		return Field{expr.PayloadBaseNetworkHeader, 12, 4}
	}
	return Field{expr.PayloadBaseNetworkHeader, 8, 16}
}

// Destination is the destination address in the IP header of a's family.
func Destination(a netip.Addr) Field {
	f := Source(a)
	f.Offset += f.Size
	return f
}

// DestinationPort is at the same place in TCP, UDP and SCTP.
func DestinationPort() Field { return Field{expr.PayloadBaseTransportHeader, 2, 2} }

// ToPort is "th dport PORT", for any protocol. The kernel evaluates it without a function call, so it is the cheapest way to let
// unrelated packets leave a base chain. The rules behind it must check the protocol.
func ToPort(port uint16) []expr.Any { return DestinationPort().Is(U16(port)...) }

// Load loads the field.
func (f Field) Load() expr.Any {
	return &expr.Payload{DestRegister: 1, Base: f.Base, Offset: f.Offset, Len: f.Size}
}

// Is matches one value.
func (f Field) Is(value ...byte) []expr.Any { return Equal(f.Load(), value) }

// Within matches the addresses of a prefix.
func (f Field) Within(p netip.Prefix) []expr.Any {
	if p.IsSingleIP() {
		return f.Is(p.Addr().AsSlice()...)
	}
	return Masked(f.Load(), net.CIDRMask(p.Bits(), p.Addr().BitLen()), p.Masked().Addr().AsSlice())
}

// Family returns the netfilter protocol of an address, and the type of a set of such addresses.
func Family(a netip.Addr) (byte, nftables.SetDatatype) {
	if a.Is4() {
		return unix.NFPROTO_IPV4, nftables.TypeIPAddr
	}
	return unix.NFPROTO_IPV6, nftables.TypeIP6Addr
}

// OfFamily matches the packets of a's family. A table of the family inet needs it before an address.
func OfFamily(a netip.Addr) []expr.Any {
	family, _ := Family(a)
	return Meta(expr.MetaKeyNFPROTO, family)
}

// anonymousLookup is a lookup in a constant set that is written with its rule.
type anonymousLookup struct {
	expr.Lookup
	set      nftables.Set
	elements []nftables.SetElement
}

// Among matches if register 1 is one of the keys, or with invert if it is none of them.
func Among(kind nftables.SetDatatype, invert bool, keys ...[]byte) expr.Any {
	l := &anonymousLookup{
		Lookup: expr.Lookup{SourceRegister: 1, Invert: invert},
		set:    nftables.Set{Name: "__set%d", Anonymous: true, Constant: true, KeyType: kind},
	}
	for _, k := range keys {
		l.elements = append(l.elements, nftables.SetElement{Key: k})
	}
	return l
}

// Map matches if register 1 is the key of an element, and loads its value into another register.
func Map(kind nftables.SetDatatype, register uint32, elements []nftables.SetElement) expr.Any {
	set := nftables.Set{Name: "__map%d", Anonymous: true, Constant: true, IsMap: true, KeyType: kind, DataType: kind}
	return &anonymousLookup{expr.Lookup{SourceRegister: 1, DestRegister: register, IsDestRegSet: true}, set, elements}
}

// Counter counts the packet in a named counter.
func Counter(name string) []expr.Any {
	return []expr.Any{&expr.Objref{Type: unix.NFT_OBJECT_COUNTER, Name: name}}
}

// Verdict ends a rule.
func Verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

// Jump continues in another chain.
func Jump(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}}
}

// The offset of the flags in the TCP header, and two of them (RFC 9293, section 3.1).
const tcpFlagsAt, syn, rst = 13, 2, 4

// SYN matches the TCP segments that may carry an MSS option.
func SYN() []expr.Any {
	return append(Protocol(unix.IPPROTO_TCP), Masked(Transport(tcpFlagsAt, 1).Load(), []byte{syn | rst}, []byte{syn})...)
}

// CheapSYN is SYN for a rule that every packet passes. nft lists it as "@th,96,32 & 0x60000 == 0x20000 meta l4proto tcp".
func CheapSYN() []expr.Any { return append(synAndReset(syn), Protocol(unix.IPPROTO_TCP)...) }

// SYNOrReset matches the TCP segments that open or abort a connection. It is as cheap as CheapSYN.
func SYNOrReset() []expr.Any { return append(Not(synAndReset(0)), Protocol(unix.IPPROTO_TCP)...) }

// synAndReset matches if those two flags have the value. It loads the 4 bytes around them, because the kernel needs a function call
// for a mask of any other size, and another for the protocol. The caller must check the protocol afterwards.
func synAndReset(value byte) []expr.Any {
	return Masked(Transport(tcpFlagsAt-1, 4).Load(), []byte{0, syn | rst, 0, 0}, []byte{0, value, 0, 0})
}

// StrayReset matches the reset with which TCP answers a segment that conntrack calls invalid and that has no socket. A socket that
// aborts its connection also sets ACK.
func StrayReset() []expr.Any {
	return slices.Concat(
		Protocol(unix.IPPROTO_TCP),
		Transport(tcpFlagsAt, 1).Is(rst),
		ConntrackBits(expr.CtKeySTATE, expr.CtStateBitINVALID),
	)
}

// ClampMSS is "tcp option maxseg size set rt mtu". The kernel takes the smaller of the routes to both ends, and never raises an MSS.
func ClampMSS() []expr.Any {
	return []expr.Any{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		setMSS(),
	}
}

// LimitMSS returns the rules "tcp option maxseg size set N" that keep the TCP packets of both families within mtu bytes. The kernel
// never raises an MSS. They work in the family bridge too.
func LimitMSS(mtu int) (rules [][]expr.Any) {
	for _, f := range []struct {
		protocol uint16
		headers  int
	}{{unix.ETH_P_IP, 40}, {unix.ETH_P_IPV6, 60}} {
		value := &expr.Immediate{Register: 1, Data: U16(uint16(mtu - f.headers))}
		rules = append(rules, slices.Concat(Meta(expr.MetaKeyPROTOCOL, U16(f.protocol)...), SYN(), []expr.Any{value, setMSS()}))
	}
	return rules
}

func setMSS() expr.Any {
	const kind, offset, size = 2, 2, 2 // of the option (RFC 9293, section 3.2)
	return &expr.Exthdr{SourceRegister: 1, Type: kind, Offset: offset, Len: size, Op: expr.ExthdrOpTcpopt}
}

// ConntrackBits matches if a value of conntrack has one of the bits.
func ConntrackBits(key expr.CtKey, mask uint32) []expr.Any {
	return Not(Masked(&expr.Ct{Key: key, Register: 1}, binary.NativeEndian.AppendUint32(nil, mask), make([]byte, 4)))
}

// StatusDNAT is IPS_DST_NAT, a bit of conntrack's status.
const StatusDNAT = 1 << 5

// AfterDNAT is "ct status dnat".
func AfterDNAT() []expr.Any { return ConntrackBits(expr.CtKeySTATUS, StatusDNAT) }

// IsReply is "ct direction reply".
func IsReply() []expr.Any { return Equal(&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, []byte{1}) }

// ToLocal is "fib daddr type local".
func ToLocal() []expr.Any {
	return Equal(&expr.Fib{Register: 1, ResultADDRTYPE: true, FlagDADDR: true}, binary.NativeEndian.AppendUint32(nil, unix.RTN_LOCAL))
}

// PortRegister holds the port for DNAT.
const PortRegister = 2

// LoadPort loads PortRegister.
func LoadPort(port uint16) []expr.Any {
	return []expr.Any{&expr.Immediate{Register: PortRegister, Data: U16(port)}}
}

// DNAT is the statement "dnat to ADDRESS:PORT".
func DNAT(a netip.Addr) []expr.Any {
	family, _ := Family(a)
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: a.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1, RegProtoMin: PortRegister, Specified: true},
	}
}
