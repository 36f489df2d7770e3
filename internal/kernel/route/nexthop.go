//go:build linux

package route

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

const (
	attrNexthop      = 30 // RTA_NH_ID (include/uapi/linux/rtnetlink.h)
	nexthopHeaderLen = 8  // struct nhmsg
	groupMemberLen   = 8  // struct nexthop_grp
)

// nexthops returns the next hops of a nexthop object. Groups do not nest.
func nexthops(id uint32) (hops []Hop, err error) {
	attrs, err := nexthopObject(id)
	if errors.Is(err, unix.ENOENT) { // it was just deleted
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if oif := attrs[unix.NHA_OIF]; oif != nil {
		return []Hop{{int(binary.NativeEndian.Uint32(oif)), attrs[unix.NHA_GATEWAY] != nil}}, nil
	}
	for b := attrs[unix.NHA_GROUP]; len(b) >= groupMemberLen; b = b[groupMemberLen:] {
		member, err := nexthops(binary.NativeEndian.Uint32(b))
		if err != nil {
			return nil, err
		}
		hops = append(hops, member...)
	}
	return hops, nil
}

// IsGroup reports whether a nexthop object is a group with several members. With net.ipv4.nexthop_compat_mode=0, a
// route reports only the object's ID.
func IsGroup(id uint32) (bool, error) {
	attrs, err := nexthopObject(id)
	if err != nil {
		return false, fmt.Errorf("asking for nexthop object %d: %w", id, err)
	}
	return len(attrs[unix.NHA_GROUP]) > groupMemberLen, nil
}

func nexthopObject(id uint32) (rtnl.Attributes, error) {
	req := nl.NewNetlinkRequest(unix.RTM_GETNEXTHOP, 0)
	req.AddRawData(append(make([]byte, nexthopHeaderLen), nl.NewRtAttr(unix.NHA_ID, nl.Uint32Attr(id)).Serialize()...))
	replies, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEXTHOP)
	if err != nil {
		return nil, err
	}
	if len(replies) == 0 {
		return nil, unix.ENOENT
	}
	return rtnl.Parse(replies[0][nexthopHeaderLen:]), nil
}
