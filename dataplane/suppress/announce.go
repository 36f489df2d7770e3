package suppress

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Announce builds an untagged gratuitous ARP (RFC 5227, section 3) or unsolicited neighbor advertisement (RFC 4861,
// section 7.2.6) that maps ip to mac. Receivers update existing cache entries but create no new ones.
//
// The frame is written to the start of out. ok is false if out's capacity is too small, ip or mac is not unicast, or ip
// is link-local (see the package comment).
func Announce(ip netip.Addr, mac addr.MAC, out []byte) (frame []byte, ok bool) {
	const arpLen, ndLen = header.EthernetLen + header.ARPLen, header.EthernetLen + header.IPv6Len + advertLen
	if !ip.IsGlobalUnicast() || ip.Is4In6() || mac.IsMulticast() || mac.IsZero() {
		return nil, false
	}
	switch {
	case ip.Is4() && cap(out) >= arpLen:
		out = out[:arpLen]
		header.Ethernet(out).SetDst(addr.Broadcast)
		header.Ethernet(out).SetEtherType(header.EtherTypeARP)
		putARP(out[header.EthernetLen:], header.ARPRequest, mac, ip, addr.MAC{}, ip)
	case ip.Is6() && cap(out) >= ndLen:
		out = out[:ndLen]
		header.Ethernet(out).SetDst(addr.MAC{0x33, 0x33, 0, 0, 0, 1}) // RFC 2464, section 7
		header.Ethernet(out).SetEtherType(header.EtherTypeIPv6)
		putAdvert(out[header.EthernetLen:], mac, ip, netip.IPv6LinkLocalAllNodes(), header.NDFlagOverride)
	default:
		return nil, false
	}
	header.Ethernet(out).SetSrc(mac)
	return out, true
}
