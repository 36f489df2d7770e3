package suppress

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
)

// solicitLen is the length of a neighbor solicitation with a source link-layer address option.
const solicitLen = header.NDNeighborLen + 8

// Question builds an ARP request or neighbor solicitation (RFC 4861, section 4.3) for target, with the source addresses
// mac and sender. sender and target must be in the same family.
func Question(mac addr.MAC, sender, target netip.Addr) []byte {
	if target.Is4() {
		out := make([]byte, header.EthernetLen+header.ARPLen)
		header.Ethernet(out).SetDst(addr.Broadcast)
		header.Ethernet(out).SetSrc(mac)
		header.Ethernet(out).SetEtherType(header.EtherTypeARP)
		putARP(out[header.EthernetLen:], header.ARPRequest, mac, sender, addr.MAC{}, target)
		return out
	}
	group := solicitedNode(target)
	last := group.As16()
	out := make([]byte, header.EthernetLen+header.IPv6Len+solicitLen)
	header.Ethernet(out).SetDst(addr.MAC{0x33, 0x33, last[12], last[13], last[14], last[15]}) // RFC 2464, section 7
	header.Ethernet(out).SetSrc(mac)
	header.Ethernet(out).SetEtherType(header.EtherTypeIPv6)
	ip := header.IPv6(out[header.EthernetLen:])
	ip.SetVersion()
	ip.SetPayloadLen(solicitLen)
	ip.SetNextHeader(header.ProtoICMPv6)
	ip.SetHopLimit(header.NDHopLimit)
	ip.SetSrc(sender)
	ip.SetDst(group)
	body := ip[header.IPv6Len:]
	header.ICMPv6(body).SetType(header.ICMPv6NeighborSol)
	header.NDNeighbor(body).SetTarget(target)
	header.PutNDLinkAddr(body[header.NDNeighborLen:], header.NDOptionSourceLinkAddr, mac)
	header.ICMPv6(body).SetChecksum(^checksum.Fold(checksum.Sum(body, ip.PseudoSum(header.ProtoICMPv6, solicitLen))))
	return out
}
