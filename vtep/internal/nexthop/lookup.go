package nexthop

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/slowpath"
)

const (
	attrFlags   = unix.NLA_F_NESTED | unix.NLA_F_NET_BYTEORDER // in the type of a netlink attribute
	attrNexthop = 30                                           // RTA_NH_ID (include/uapi/linux/rtnetlink.h)
)

// routeQuery is a route lookup request.
type routeQuery struct {
	local, peer netip.Addr
	// port is the destination port of a datagram. With 0 the kernel routes as for packets that a BPF program
	// redirects: by addresses, protocol and device alone.
	port   uint16
	device int // required output device; 0 = any
	// entry requests the entry of the routing table instead of the result for one packet.
	entry bool
}

// routeReply is the result of a route lookup.
type routeReply struct {
	kind    uint8  // unix.RTN_UNICAST and so on
	device  int    // 0 if not reported
	gateway string // raw attribute; "" = on-link
	encap   bool
	several bool // multipath route
	nexthop uint32
	stable  bool // the gateway is that of the FIB entry, and not from an ICMP redirect
}

// queryRoute asks the kernel for a route.
func queryRoute(q routeQuery) (routeReply, error) {
	family, bits := uint8(unix.AF_INET6), uint8(128)
	if q.peer.Is4() {
		family, bits = unix.AF_INET, 32
	}
	req := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	msg := &nl.RtMsg{RtMsg: unix.RtMsg{Family: family, Dst_len: bits, Src_len: bits}}
	if q.entry {
		msg.Flags = unix.RTM_F_FIB_MATCH
	}
	req.AddData(msg)
	req.AddData(nl.NewRtAttr(unix.RTA_DST, q.peer.WithZone("").AsSlice()))
	req.AddData(nl.NewRtAttr(unix.RTA_SRC, q.local.WithZone("").AsSlice()))
	req.AddData(nl.NewRtAttr(unix.RTA_IP_PROTO, []byte{header.ProtoUDP}))
	if q.port != 0 {
		req.AddData(nl.NewRtAttr(unix.RTA_DPORT, binary.BigEndian.AppendUint16(nil, q.port)))
	} else {
		req.AddData(nl.NewRtAttr(unix.RTA_UID, nl.Uint32Attr(0)))
	}
	if q.device != 0 {
		req.AddData(nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(q.device))))
	}
	replies, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWROUTE)
	if err == nil && len(replies) == 0 {
		err = unix.ENETUNREACH
	}
	if err != nil {
		return routeReply{}, err
	}
	attrs, err := nl.ParseRouteAttr(replies[0][unix.SizeofRtMsg:])
	if err != nil {
		return routeReply{}, err
	}
	a := routeReply{kind: nl.DeserializeRtMsg(replies[0]).Type}
	for _, at := range attrs {
		switch at.Attr.Type &^ attrFlags {
		case unix.RTA_OIF:
			a.device = int(binary.NativeEndian.Uint32(at.Value))
		case unix.RTA_GATEWAY, unix.RTA_VIA:
			a.gateway = string(at.Value)
		case unix.RTA_MULTIPATH:
			// struct rtnexthop starts with its length. IPv6 reports a nexthop group of one as a list of one.
			a.several = len(at.Value) > int(binary.NativeEndian.Uint16(at.Value))
		case unix.RTA_ENCAP_TYPE:
			a.encap = true
		case attrNexthop:
			a.nexthop = binary.NativeEndian.Uint32(at.Value)
		}
	}
	return a, nil
}

// isGroup reports whether a nexthop object is a group with several members. With net.ipv4.nexthop_compat_mode=0, a
// route reports only the object's ID.
func isGroup(id uint32) (bool, error) {
	const (
		headerLen = 8 // struct nhmsg
		memberLen = 8 // struct nexthop_grp
	)
	req := nl.NewNetlinkRequest(unix.RTM_GETNEXTHOP, 0)
	req.AddRawData(append(make([]byte, headerLen), nl.NewRtAttr(unix.NHA_ID, nl.Uint32Attr(id)).Serialize()...))
	replies, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEXTHOP)
	if err == nil && len(replies) == 0 {
		err = unix.ENOENT
	}
	if err != nil {
		return false, fmt.Errorf("asking for nexthop object %d: %w", id, err)
	}
	attrs, err := nl.ParseRouteAttr(replies[0][headerLen:])
	for _, at := range attrs {
		if at.Attr.Type&^attrFlags == unix.NHA_GROUP {
			return len(at.Value) > memberLen, nil
		}
	}
	return false, err
}

// route returns how datagrams from local to peer leave the host. The error says why they need a socket: the route has
// no single next hop, or depends on something that the kernel does not know of a redirected packet.
func route(local, peer netip.Addr, port uint16) (routeReply, error) {
	q := routeQuery{local: local, peer: peer, port: port, entry: true}
	if zone := peer.Zone(); zone != "" {
		i, err := net.InterfaceByName(zone)
		if err != nil {
			return routeReply{}, fmt.Errorf("finding the route to %v: %w", peer, err)
		}
		q.device = i.Index
	}
	fail := func(err error) (routeReply, error) {
		return routeReply{}, fmt.Errorf("finding the route from %v to %v: %w", local, peer, err)
	}
	entry, err := queryRoute(q)
	if err != nil {
		return fail(err)
	}
	if entry.device == 0 && !entry.several && entry.nexthop != 0 {
		entry.several, err = isGroup(entry.nexthop)
		if err != nil {
			return fail(err)
		}
	}
	switch {
	case entry.several:
		return routeReply{}, needsSocket(slowpath.Multipath, "the route to %v has several paths, but a flow must keep to one", peer)
	case entry.kind != unix.RTN_UNICAST:
		return routeReply{}, needsSocket(slowpath.NoRoute, "the route to %v does not lead to another host", peer)
	}
	q.entry = false
	sent, err := queryRoute(q)
	if err != nil {
		return fail(err)
	}
	if sent.device == 0 {
		return routeReply{}, fmt.Errorf("the kernel does not report the device for packets to %v", peer)
	}
	q.port, q.device = 0, sent.device
	redirected, err := queryRoute(q)
	switch {
	case err != nil:
		return fail(err)
	case entry.encap || sent.encap:
		return sent, needsSocket(slowpath.RouteEncap, "the route to %v encapsulates", peer)
	case redirected.device != sent.device || redirected.gateway != sent.gateway:
		return sent, needsSocket(slowpath.RoutingRule,
			"a routing rule treats VXLAN to %v differently from other packets: see `ip rule`", peer)
	}
	sent.stable = sent.gateway == entry.gateway
	return sent, nil
}

// neighbor returns the next hop to peer. It returns the zero Addr if that can change without a route event, or is of the
// other address family (RTA_VIA).
func (r routeReply) neighbor(peer netip.Addr) (a netip.Addr) {
	switch {
	case r.stable && r.gateway == "":
		a = peer
	case r.stable:
		a, _ = netip.AddrFromSlice([]byte(r.gateway))
	}
	return a
}
