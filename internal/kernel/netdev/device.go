package netdev

import (
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Device is a network device at the time of a listing.
type Device struct {
	Index    int
	Name     string
	Alias    string
	Kind     string // such as "veth" or "bridge"; "device" = a NIC or the loopback device
	LinkType string // such as "ether"
	MAC      net.HardwareAddr
	MTU      int
	Master   int // index of its bridge or bond; 0 = none

	Up       bool // IFF_UP
	Carrier  bool // IFF_LOWER_UP
	Running  bool // IFF_RUNNING: it is up, has a carrier and is not dormant
	Loopback bool
	XDP      bool // a program is attached

	LinkIndex     int // of a veth's peer, or of the lower device
	LinkNamespace int // the ID of the namespace of that device, or of a tunnel's socket; rtnl.NoNamespace = the device's own

	VXLAN      *netlink.Vxlan // nil for other kinds
	Attributes []byte         // all IFLA attributes, for details that only one caller needs

	// ReadAddresses fills these. Global has only the addresses of global scope.
	Addresses, Global []netip.Prefix
}

// decode reads an RTM_NEWLINK message.
func decode(message []byte) (Device, error) {
	l, err := netlink.LinkDeserialize(nil, message)
	if err != nil {
		return Device{}, err
	}
	a := l.Attrs()
	vxlan, _ := l.(*netlink.Vxlan)
	return Device{
		Index:         a.Index,
		Name:          a.Name,
		Alias:         a.Alias,
		Kind:          l.Type(),
		LinkType:      a.EncapType,
		MAC:           a.HardwareAddr,
		MTU:           a.MTU,
		Master:        a.MasterIndex,
		Up:            a.RawFlags&unix.IFF_UP != 0,
		Carrier:       a.RawFlags&unix.IFF_LOWER_UP != 0,
		Running:       a.RawFlags&unix.IFF_RUNNING != 0,
		Loopback:      a.RawFlags&unix.IFF_LOOPBACK != 0,
		XDP:           a.Xdp != nil && a.Xdp.Attached,
		LinkIndex:     a.ParentIndex,
		LinkNamespace: a.NetNsID,
		VXLAN:         vxlan,
		Attributes:    message[unix.SizeofIfInfomsg:],
	}, nil
}
