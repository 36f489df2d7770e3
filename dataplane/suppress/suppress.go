package suppress

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/header"
)

// advertLen is the length of a neighbor advertisement with the one option that it carries, in bytes.
const advertLen = header.NDNeighborLen + header.NDLinkAddrLen

// MaxReplyLen is the capacity in bytes that out needs for the answer to any frame with up to two VLAN tags.
const MaxReplyLen = header.EthernetLen + 2*header.VLANLen + header.IPv6Len + advertLen

// Answer builds the reply to an ARP request or neighbor solicitation whose target is in n. The reply has the target's
// source addresses and the request's VLAN tags. If ok is false, the caller should forward the request.
//
// l3off and etherType describe the network header after all tags. The frame needs no other validation. Answer does not
// modify it, and retains neither it nor n. The reply is written to the start of out, which must not overlap frame. ok
// is false if out's capacity is too small.
func Answer(frame []byte, l3off int, etherType uint16, n *fdb.Neighbors, out []byte) (reply []byte, ok bool) {
	if l3off < header.EthernetLen || l3off > len(frame) {
		return nil, false
	}
	asker := header.Ethernet(frame).Src()
	if asker.IsMulticast() || asker.IsZero() || !header.Ethernet(frame).Dst().IsMulticast() {
		return nil, false
	}
	switch etherType {
	case header.EtherTypeARP:
		return answerARP(frame, l3off, asker, n, out)
	case header.EtherTypeIPv6:
		return answerND(frame, l3off, asker, n, out)
	default:
		return nil, false
	}
}

func answerARP(frame []byte, l3off int, asker addr.MAC, n *fdb.Neighbors, out []byte) ([]byte, bool) {
	if len(frame)-l3off < header.ARPLen || cap(out) < l3off+header.ARPLen {
		return nil, false
	}
	q := header.ARP(frame[l3off:])
	if !q.IsEthernetIPv4() || q.Op() != header.ARPRequest || q.SenderMAC() != asker {
		return nil, false
	}
	// A probe has the sender 0.0.0.0 and is answered normally. An announcement has the same sender and target.
	sender, target := q.SenderIP(), q.TargetIP()
	if sender == target {
		return nil, false
	}
	owner, ok := ownerOf(target, asker, n)
	if !ok {
		return nil, false
	}
	out = out[:l3off+header.ARPLen]
	putEthernet(out, frame[:l3off], asker, owner)
	putARP(out[l3off:], header.ARPReply, owner, target, asker, sender)
	return out, true
}

func putARP(out []byte, op uint16, senderMAC addr.MAC, sender netip.Addr, targetMAC addr.MAC, target netip.Addr) {
	a := header.ARP(out)
	a.SetEthernetIPv4()
	a.SetOp(op)
	a.SetSenderMAC(senderMAC)
	a.SetSenderIP(sender)
	a.SetTargetMAC(targetMAC)
	a.SetTargetIP(target)
}

func answerND(frame []byte, l3off int, asker addr.MAC, n *fdb.Neighbors, out []byte) ([]byte, bool) {
	const replyLen = header.IPv6Len + advertLen
	if len(frame)-l3off < header.IPv6Len+header.NDNeighborLen || cap(out) < l3off+replyLen {
		return nil, false
	}
	ip := header.IPv6(frame[l3off:])
	message := frame[l3off+header.IPv6Len:]
	length := int(ip.PayloadLen())
	if ip.Version() != 6 || ip.NextHeader() != header.ProtoICMPv6 || ip.HopLimit() != header.NDHopLimit ||
		length < header.NDNeighborLen || length > len(message) {
		return nil, false
	}
	message = message[:length] // without the padding of a short frame
	icmp := header.ICMPv6(message)
	if icmp.Type() != header.ICMPv6NeighborSol || icmp.Code() != 0 {
		return nil, false
	}
	src, target := ip.Src(), header.NDNeighbor(message).Target()
	if target.IsLinkLocalUnicast() || target.IsMulticast() || target.Is4In6() ||
		src.IsMulticast() || src == target || ip.Dst() != solicitedNode(target) {
		return nil, false
	}
	owner, ok := ownerOf(target, asker, n)
	if !ok || !validOptions(message, asker, src.IsUnspecified()) {
		return nil, false
	}
	if checksum.Fold(checksum.Sum(message, ip.PseudoSum(header.ProtoICMPv6, length))) != 0xffff {
		return nil, false
	}

	// The reply to an unspecified source goes to all nodes, without the solicited flag (RFC 4861, section 7.2.4).
	to, at, flags := src, asker, header.NDFlagSolicited|header.NDFlagOverride
	if src.IsUnspecified() {
		to, at, flags = netip.IPv6LinkLocalAllNodes(), addr.MAC{0x33, 0x33, 0, 0, 0, 1}, header.NDFlagOverride
	}
	out = out[:l3off+replyLen]
	putEthernet(out, frame[:l3off], at, owner)
	putAdvert(out[l3off:], owner, target, to, flags)
	return out, true
}

// putAdvert writes an IPv6 header and a neighbor advertisement that maps target to owner.
func putAdvert(out []byte, owner addr.MAC, target, to netip.Addr, flags uint8) {
	clear(out)
	ip := header.IPv6(out)
	ip.SetVersion()
	ip.SetPayloadLen(advertLen)
	ip.SetNextHeader(header.ProtoICMPv6)
	ip.SetHopLimit(header.NDHopLimit)
	ip.SetSrc(target)
	ip.SetDst(to)
	advert := out[header.IPv6Len:]
	header.ICMPv6(advert).SetType(header.ICMPv6NeighborAdv)
	header.NDNeighbor(advert).SetFlags(flags)
	header.NDNeighbor(advert).SetTarget(target)
	header.PutNDLinkAddr(advert[header.NDNeighborLen:], header.NDOptionTargetLinkAddr, owner)
	sum := checksum.Sum(advert, ip.PseudoSum(header.ProtoICMPv6, advertLen))
	header.ICMPv6(advert).SetChecksum(^checksum.Fold(sum))
}

// ownerOf returns the MAC for target, unless it is the requester's own or is not a valid source MAC.
func ownerOf(target netip.Addr, asker addr.MAC, n *fdb.Neighbors) (addr.MAC, bool) {
	owner, ok := n.Lookup(target)
	return owner, ok && owner != asker && !owner.IsMulticast() && !owner.IsZero()
}

// validOptions checks a solicitation's options (RFC 4861, section 7.1.1). They must be well-formed. A source link-layer
// address must match the requester, and must be absent if the source IP is unspecified.
func validOptions(solicitation []byte, asker addr.MAC, noSource bool) bool {
	options := header.NDNeighbor(solicitation).OptionList()
	for options.Next() {
		if options.Kind() == header.NDOptionSourceLinkAddr && (noSource || options.LinkAddr() != asker) {
			return false
		}
	}
	return !options.Malformed()
}

// solicitedNode is the multicast address at which the owner of a listens for solicitations: the last 24 bits of a
// in ff02::1:ff00:0/104 (RFC 4291, section 2.7.1).
func solicitedNode(a netip.Addr) netip.Addr {
	b := a.As16()
	return netip.AddrFrom16([16]byte{0: 0xff, 1: 0x02, 11: 0x01, 12: 0xff, 13: b[13], 14: b[14], 15: b[15]})
}

// putEthernet writes the Ethernet header of the reply, with types and tags as in the request.
func putEthernet(reply, request []byte, dst, src addr.MAC) {
	copy(reply, request)
	header.Ethernet(reply).SetDst(dst)
	header.Ethernet(reply).SetSrc(src)
}
