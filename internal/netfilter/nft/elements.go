package nft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// catchAll is NFT_SET_ELEM_CATCHALL, of Linux 5.13.
const catchAll = 2

// IsLarge reports whether the list of a set's elements has more than limit bytes. Its cost does not grow with the set.
func IsLarge(t *nftables.Table, set string, limit int) (large bool, err error) {
	data, err := netlink.MarshalAttributes([]netlink.Attribute{
		stringAttribute(tableAttribute, t.Name), stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set),
	})
	if err != nil {
		return false, err
	}
	c, err := Dial() // only closing its socket ends a dump early
	if err != nil {
		return false, err
	}
	defer c.Close()
	buf := datagrams.Get().(*datagram)
	defer datagrams.Put(buf)
	size := 0
	closed := c.raw.Control(func(fd uintptr) {
		_, err = unix.Write(int(fd), message(unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETSETELEM, unix.NLM_F_DUMP, t.Family, data))
		for err == nil && size <= limit {
			var n int
			n, err = unix.Read(int(fd), buf[:])
			size += max(n, 0)
		}
	})
	if errors.Is(err, unix.EAGAIN) { // the end of the list
		return false, closed
	}
	return size > limit, errors.Join(closed, err)
}

// Lookup returns the element of a set that matches a key, or nil. That may be the start of an interval, or the catch-all element.
// A missing set is an error.
func (c *Conn) Lookup(t *nftables.Table, set string, key []byte) (Attrs, error) {
	found, err := c.element(t, set, nested(unix.NFTA_SET_ELEM_KEY, netlink.Attribute{Type: unix.NFTA_DATA_VALUE, Data: key}))
	if found != nil || err != nil {
		return found, err
	}
	found, err = c.element(t, set, netlink.Attribute{Type: unix.NFTA_SET_ELEM_FLAGS, Data: binary.BigEndian.AppendUint32(nil, catchAll)})
	if found != nil || err != nil && !Unsupported(err) {
		return found, err
	}
	// The kernel has the same error for a missing element and a missing set.
	exists := false
	_, err = c.request(t, unix.NFT_MSG_GETSET, 0, func(Attrs) { exists = true }, stringAttribute(unix.NFTA_SET_NAME, set))
	if err == nil && !exists {
		return nil, fmt.Errorf("the table %s %s of nftables has no set %s", FamilyName(t.Family), t.Name, set)
	}
	return nil, err
}

// element asks for the one element that an attribute selects.
func (c *Conn) element(t *nftables.Table, set string, which netlink.Attribute) (found Attrs, err error) {
	keep := func(a Attrs) { found = bytes.Clone(a.Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).Get(unix.NFTA_LIST_ELEM)) }
	_, err = c.request(t, unix.NFT_MSG_GETSETELEM, 0, keep,
		stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, set), nested(unix.NFTA_SET_ELEM_LIST_ELEMENTS, nested(unix.NFTA_LIST_ELEM, which)))
	return found, err
}

func nested(kind uint16, inner netlink.Attribute) netlink.Attribute {
	data, _ := netlink.MarshalAttributes([]netlink.Attribute{inner}) // it fails only beyond 64 KiB, and a key has at most 64 bytes
	return netlink.Attribute{Type: kind | unix.NLA_F_NESTED, Data: data}
}
