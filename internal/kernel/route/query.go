//go:build linux

package route

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// Query describes a packet for RTM_GETROUTE. Only Dst is required, and the zones of addresses are ignored. Package netlink cannot
// pass the protocol and the ports, which routing rules may match.
type Query struct {
	Src, Dst         netip.Addr
	Protocol         uint8 // such as unix.IPPROTO_UDP
	SrcPort, DstPort uint16
	Mark             uint32
	In               int  // index of the device on which the packet arrives; 0 = it starts here
	Out              int  // index of the device by which it must leave; 0 = any
	AsRoot           bool // match routing rules as user 0, and not as the caller

	// Flags may have RTM_F_FIB_MATCH, which asks for the entry of the routing table instead of the result for one packet.
	// Without RTM_F_LOOKUP_TABLE, IPv4 reports every route as one of the main table.
	Flags uint32
}

// Reply is the kernel's answer to a Query. A field is zero if the kernel does not report it.
type Reply struct {
	Type      uint8 // such as unix.RTN_UNICAST
	Protocol  uint8 // the route's creator, such as unix.RTPROT_DHCP
	Table     int
	Bits      int        // prefix length of the destination
	Index     int        // of the outgoing device
	Src       netip.Addr // the preferred source
	Gateway   netip.Addr // a router in the destination's address family
	Via       netip.Addr // a router in the other family
	MTU       int        // in bytes; without RTM_F_FIB_MATCH it may come from ICMP
	Metric    uint32
	Encap     bool   // the route has a lightweight tunnel
	Multipath bool   // the route lists several next hops
	NexthopID uint32 // of the route's nexthop object
}

// Router returns the next hop in either address family, or the zero Addr if the destination is on-link.
func (r Reply) Router() netip.Addr { return cmp.Or(r.Gateway, r.Via) }

// Ask sends a query unchanged. A refusal is a unix.Errno, such as ENETUNREACH.
func Ask(c *rtnl.Conn, q Query) (Reply, error) {
	message, err := c.Get(q.request())
	if err != nil {
		return Reply{}, err
	}
	if len(message) < unix.SizeofRtMsg {
		return Reply{}, unix.ENETUNREACH
	}
	return parseReply(message), nil
}

// Get is Ask for a single query. It always asks for the table, and treats an IPv4-mapped address as IPv4.
func Get(q Query) (Reply, error) {
	q.Flags |= unix.RTM_F_LOOKUP_TABLE
	q.Src, q.Dst = q.Src.Unmap(), q.Dst.Unmap()
	if q.Dst.Is4() && q.Src.Is6() {
		return Reply{}, unix.ERANGE // the kernel would take the first four bytes as the source
	}
	if q.Dst.Is6() && q.Src.Is4() {
		q.Src = netip.AddrFrom16(q.Src.As16())
	}
	var c rtnl.Conn
	defer c.Close()
	return Ask(&c, q)
}

func (q Query) request() *nl.NetlinkRequest {
	header := unix.RtMsg{Family: unix.AF_INET, Dst_len: uint8(q.Dst.BitLen()), Src_len: uint8(q.Src.BitLen()), Flags: q.Flags}
	if q.Dst.Is6() {
		header.Family = unix.AF_INET6
	}
	req := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	req.AddData(&nl.RtMsg{RtMsg: header})
	add := func(kind int, value []byte) { req.AddData(nl.NewRtAttr(kind, value)) }
	add(unix.RTA_DST, q.Dst.AsSlice())
	if q.Src.IsValid() {
		add(unix.RTA_SRC, q.Src.AsSlice())
	}
	if q.Protocol != 0 {
		add(unix.RTA_IP_PROTO, []byte{q.Protocol})
	}
	if q.SrcPort != 0 {
		add(unix.RTA_SPORT, binary.BigEndian.AppendUint16(nil, q.SrcPort))
	}
	if q.DstPort != 0 {
		add(unix.RTA_DPORT, binary.BigEndian.AppendUint16(nil, q.DstPort))
	}
	if q.Mark != 0 {
		add(unix.RTA_MARK, nl.Uint32Attr(q.Mark))
	}
	if q.AsRoot {
		add(unix.RTA_UID, nl.Uint32Attr(0))
	}
	if q.In > 0 {
		add(unix.RTA_IIF, nl.Uint32Attr(uint32(q.In)))
	}
	if q.Out > 0 {
		add(unix.RTA_OIF, nl.Uint32Attr(uint32(q.Out)))
	}
	return req
}

func parseReply(message []byte) Reply {
	header, attrs := nl.DeserializeRtMsg(message), rtnl.Parse(message[unix.SizeofRtMsg:])
	r := Reply{
		Type:      header.Type,
		Protocol:  header.Protocol,
		Table:     tableOf(attrs),
		Bits:      int(header.Dst_len),
		Index:     int(attrs.Uint32(unix.RTA_OIF)),
		MTU:       int(rtnl.Parse(attrs[unix.RTA_METRICS]).Uint32(unix.RTAX_MTU)),
		Metric:    attrs.Uint32(unix.RTA_PRIORITY),
		Encap:     attrs[unix.RTA_ENCAP_TYPE] != nil,
		NexthopID: attrs.Uint32(attrNexthop),
	}
	r.Src, _ = netip.AddrFromSlice(attrs[unix.RTA_PREFSRC])
	r.Gateway, _ = netip.AddrFromSlice(attrs[unix.RTA_GATEWAY])
	const familyLen = 2 // struct rtvia
	if via := attrs[unix.RTA_VIA]; len(via) > familyLen {
		r.Via, _ = netip.AddrFromSlice(via[familyLen:])
	}
	if hops := attrs[unix.RTA_MULTIPATH]; len(hops) >= unix.SizeofRtNexthop {
		// struct rtnexthop starts with its length. IPv6 reports a nexthop group of one as a list of one.
		r.Multipath = len(hops) > int(binary.NativeEndian.Uint16(hops))
	}
	return r
}
