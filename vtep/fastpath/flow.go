package fastpath

import (
	"encoding/binary"
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Packets to the DHCP client ports never take the fast path, because a network may filter them.
const (
	dhcp4 = header.DHCPClientPort
	dhcp6 = header.DHCPv6ClientPort
)

// Leaving parses the Ethernet frame b from the TAP as the BPF program did. ok means that the packet is eligible for the
// fast path, so its gate has counted it. The caller must then call LeftDone with hash after handling it.
func (t *Table) Leaving(tapID uint32, b []byte) (k LeaveKey, hash uint32, ok bool) {
	if len(b) < header.EthernetLen {
		return k, 0, false
	}
	k.Outlet = tapID
	copy(k.Ethernet[:], b)
	h, ok := t.inner(b, &k.Ethernet, &k.From)
	return k, uint32(h), ok
}

// Arriving returns the key for the first frame of a datagram or train from outer to local. ok means that the packet is
// eligible for the fast path.
func (t *Table) Arriving(outer, local netip.Addr, datagram []byte) (k ArriveKey, ok bool) {
	from, fromOK := outerAddrOf(outer)
	to, toOK := outerAddrOf(local)
	if len(datagram) < header.VXLANLen+header.EthernetLen || !fromOK || !toOK || outer.Is4() != local.Is4() {
		return k, false
	}
	copy(k.VNI[:], datagram[4:8])
	k.OuterFront, k.Outer, k.LocalFront, k.Local = from.Front, from.Last, to.Front, to.Last
	b := datagram[header.VXLANLen:]
	copy(k.Ethernet[:], b)
	_, ok = t.inner(b, &k.Ethernet, &k.From)
	return k, ok
}

// inner does in Go what program.inner does in BPF. Both must come to the same result, or flows wait at their gates.
func (t *Table) inner(b []byte, eth *[header.EthernetLen]byte, from *[16]byte) (hash uint64, ok bool) {
	ip := b[header.EthernetLen:]
	var proto uint8
	var upper []byte
	switch binary.BigEndian.Uint16(eth[12:]) {
	case header.EtherTypeIPv4:
		if len(ip) < header.IPv4MinLen || ip[0] != 0x45 || binary.BigEndian.Uint16(ip[6:])&fragment4 != 0 {
			return 0, false
		}
		proto, upper = ip[9], ip[header.IPv4MinLen:]
		copy(from[:], ip[12:16])
		hash = frame.Mix(uint64(proto)+1, binary.BigEndian.Uint64(ip[12:]))
	case header.EtherTypeIPv6:
		if len(ip) < header.IPv6Len || ip[0]>>4 != 6 {
			return 0, false
		}
		proto, upper = ip[6], ip[header.IPv6Len:]
		copy(from[:], ip[8:24])
		hash = uint64(proto) + 1
		for i := 8; i < header.IPv6Len; i += 8 {
			hash = frame.Mix(hash, binary.BigEndian.Uint64(ip[i:]))
		}
	default:
		return 0, false
	}
	switch proto {
	case header.ProtoTCP:
		if len(upper) < header.TCPMinLen || upper[12]>>4 < header.TCPMinLen/4 {
			return 0, false
		}
	case header.ProtoUDP:
		if len(upper) < header.UDPLen {
			return 0, false
		}
		if p := binary.BigEndian.Uint16(upper[2:]); p == t.port || p == dhcp4 || p == dhcp6 {
			return 0, false
		}
	case header.ProtoICMP:
		return hash, len(upper) >= 2 && (upper[0] == header.ICMPEcho || upper[0] == header.ICMPEchoReply)
	case header.ProtoICMPv6:
		return hash, len(upper) >= 2 && (upper[0] == header.ICMPv6Echo || upper[0] == header.ICMPv6EchoReply)
	default:
		return 0, false
	}
	return frame.Mix(hash, uint64(binary.BigEndian.Uint32(upper))), true
}

// fragment4 masks the IPv4 More Fragments flag and fragment offset.
const fragment4 = 0x3fff

// outerHash hashes the outer source address and port, which are constant for a flow (RFC 7348, section 5).
func outerHash(from netip.Addr, port uint16) uint32 {
	a, hash := from.As16(), uint64(1)
	for at := len(a) - from.BitLen()/8; at < len(a); at += 4 {
		hash = frame.Mix(hash, uint64(binary.BigEndian.Uint32(a[at:])))
	}
	return uint32(frame.Mix(hash, uint64(port)))
}

// gateOf returns the index of a flow's gate. The low four bits of the hash select the source port.
func gateOf(hash uint32) uint32 { return hash >> 4 & (gates - 1) }
