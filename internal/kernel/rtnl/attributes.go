package rtnl

import (
	"encoding/binary"

	"github.com/vishvananda/netlink/nl"
)

// Attributes holds the values of netlink attributes by type.
type Attributes map[uint16][]byte

// Parse splits attributes that come from the kernel. The values refer to b.
func Parse(b []byte) Attributes {
	list, _ := nl.ParseRouteAttr(b)
	values := make(Attributes, len(list))
	for _, a := range list {
		values[a.Attr.Type&nl.NLA_TYPE_MASK] = a.Value
	}
	return values
}

// Uint32 returns the value of a 32-bit attribute, or 0 if it is missing.
func (a Attributes) Uint32(kind uint16) uint32 {
	if len(a[kind]) != 4 {
		return 0
	}
	return binary.NativeEndian.Uint32(a[kind])
}
