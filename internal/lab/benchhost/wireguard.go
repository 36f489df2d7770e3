//go:build linux

package benchhost

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	rtnetlink "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// configureWireGuard gives a device of the calling thread's namespace its key, port and peer, as "wg set" does.
func configureWireGuard(index int, t *Tunnel) error {
	family, err := rtnetlink.GenlFamilyGet(unix.WG_GENL_NAME)
	if err != nil {
		return fmt.Errorf("find the netlink family of WireGuard: %w", err)
	}
	e := netlink.NewAttributeEncoder()
	e.Uint32(unix.WGDEVICE_A_IFINDEX, uint32(index))
	e.Bytes(unix.WGDEVICE_A_PRIVATE_KEY, t.PrivateKey)
	e.Uint16(unix.WGDEVICE_A_LISTEN_PORT, uint16(t.Port))
	listOfOne(e, unix.WGDEVICE_A_PEERS, func(peer *netlink.AttributeEncoder) {
		peer.Bytes(unix.WGPEER_A_PUBLIC_KEY, t.PeerKey)
		peer.Bytes(unix.WGPEER_A_ENDPOINT, sockaddr(netip.AddrPortFrom(t.Remote, uint16(t.Port))))
		listOfOne(peer, unix.WGPEER_A_ALLOWEDIPS, func(allowed *netlink.AttributeEncoder) {
			allowed.Uint16(unix.WGALLOWEDIP_A_FAMILY, unix.AF_INET)
			allowed.Bytes(unix.WGALLOWEDIP_A_IPADDR, t.Peer.AsSlice())
			allowed.Uint8(unix.WGALLOWEDIP_A_CIDR_MASK, uint8(t.Peer.BitLen()))
		})
	})
	attributes, err := e.Encode()
	if err != nil {
		return err
	}
	c, err := netlink.Dial(unix.NETLINK_GENERIC, nil)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Execute(netlink.Message{
		Header: netlink.Header{Type: netlink.HeaderType(family.ID), Flags: netlink.Request | netlink.Acknowledge},
		Data:   append([]byte{unix.WG_CMD_SET_DEVICE, unix.WG_GENL_VERSION, 0, 0}, attributes...),
	})
	return err
}

// listOfOne adds a list with one element, which has no type.
func listOfOne(e *netlink.AttributeEncoder, list uint16, fill func(*netlink.AttributeEncoder)) {
	e.Nested(list, func(e *netlink.AttributeEncoder) error {
		e.Nested(0, func(e *netlink.AttributeEncoder) error { fill(e); return nil })
		return nil
	})
}

// sockaddr returns a struct sockaddr_in or sockaddr_in6.
func sockaddr(a netip.AddrPort) []byte {
	port := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, a.Port()))
	var raw any = unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: port, Addr: a.Addr().As16()}
	if a.Addr().Is4() {
		raw = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: port, Addr: a.Addr().As4()}
	}
	b, _ := binary.Append(nil, binary.NativeEndian, raw) // its size is fixed
	return b
}
