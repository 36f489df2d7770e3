//go:build linux

package vxlans

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// List returns the VXLAN devices whose UDP socket is in the network namespace of the calling thread.
//
// It sends one request for each namespace that has an ID here, and the kernel answers with VXLAN devices only. A
// namespace gets an ID when a device moves into it. So List misses a device that was created directly in a namespace
// to which nothing else leads. It also misses other namespaces if the caller lacks CAP_NET_ADMIN in them.
//
// When the kernel reports a device that has moved away, it gives this namespace an ID for itself.
func List() ([]Device, error) {
	devices, err := list()
	if err != nil {
		return nil, fmt.Errorf("listing the kernel's VXLAN devices: %w", err)
	}
	return devices, nil
}

func list() ([]Device, error) {
	c := new(rtnl.Conn)
	defer c.Close()

	here, err := links(c, rtnl.NoNamespace)
	if err != nil {
		return nil, err
	}
	var devices []Device
	for _, l := range here {
		if l.VXLAN == nil {
			return nil, nil // The kernel ignores the filter while its vxlan module is not loaded.
		}
		if socketNamespace(l) == rtnl.NoNamespace {
			devices = append(devices, describe(l, rtnl.NoNamespace))
		}
	}

	away, err := linksElsewhere(c)
	if err != nil {
		return nil, err
	}
	if len(away) == 0 {
		return devices, nil
	}
	self, err := ownID(c)
	if err != nil {
		return nil, err
	}
	for _, l := range away {
		if socketNamespace(l.Device) == self {
			devices = append(devices, describe(l.Device, l.namespace))
		}
	}
	return devices, nil
}

// link is a device with the ID of its namespace.
type link struct {
	netdev.Device
	namespace int
}

// linksElsewhere returns the VXLAN devices in other namespaces whose socket is not in the device's own namespace.
func linksElsewhere(c *rtnl.Conn) ([]link, error) {
	namespaces, err := c.NamespaceIDs()
	if nldump.IgnoreInterrupted(err) != nil {
		return nil, err
	}
	var away []link
	for _, id := range namespaces {
		there, err := links(c, id)
		// The namespace is gone, or closed to the caller.
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EACCES) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for _, l := range there {
			if l.VXLAN != nil && socketNamespace(l) != rtnl.NoNamespace {
				away = append(away, link{l, id})
			}
		}
	}
	return away, nil
}

// socketNamespace returns the ID of the namespace of a device's socket. The kernel reports -1 for a namespace that is being deleted,
// which package netlink reads as unsigned.
func socketNamespace(l netdev.Device) int { return int(int32(l.LinkNamespace)) }

// ownID returns the ID that the namespace of the calling thread has for itself.
func ownID(c *rtnl.Conn) (int, error) {
	f, err := os.Open(osthread.NetworkPath)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return c.NamespaceID(int(f.Fd()))
}

// links asks for the VXLAN devices in a namespace. It takes the last answer on a host that never stops changing.
func links(c *rtnl.Conn, namespace int) ([]netdev.Device, error) {
	found, err := netdev.ListIn(c, namespace, "vxlan")
	return found, nldump.IgnoreInterrupted(err)
}

// describe converts a VXLAN device of the namespace with the given ID.
func describe(l netdev.Device, namespace int) Device {
	d := Device{
		Name:      l.Name,
		Index:     l.Index,
		Elsewhere: namespace != rtnl.NoNamespace,
		Namespace: max(0, namespace),
		MTU:       l.MTU,
		Up:        l.Up,
		Port:      uint16(l.VXLAN.Port),
		VNI:       uint32(l.VXLAN.VxlanId),
		Own:       strings.HasPrefix(l.Name, OwnPrefix) || strings.HasPrefix(l.Alias, OwnPrefix),
	}
	d.Family, d.Flags = socketOptions(l)
	d.Owner = owner(d, l.VXLAN.Proxy && l.VXLAN.L2miss && l.VXLAN.L3miss)
	return d
}

// receiveFlags names the options in the kernel's VXLAN_F_RCV_FLAGS. All of them are off by default.
var receiveFlags = map[uint16]string{
	unix.IFLA_VXLAN_COLLECT_METADATA:  "external",
	unix.IFLA_VXLAN_VNIFILTER:         "vnifilter",
	unix.IFLA_VXLAN_GBP:               "gbp",
	unix.IFLA_VXLAN_GPE:               "gpe",
	unix.IFLA_VXLAN_UDP_ZERO_CSUM6_RX: "udp6zerocsumrx",
	unix.IFLA_VXLAN_REMCSUM_RX:        "remcsumrx",
	unix.IFLA_VXLAN_REMCSUM_NOPARTIAL: "remcsumnopartial",
}

// socketOptions returns the family and the receive flags of a device's socket. Package netlink decodes only some of the flags.
func socketOptions(l netdev.Device) (family Family, flags []string) {
	info := rtnl.Parse(rtnl.Parse(l.Attributes)[unix.IFLA_LINKINFO])
	options, _ := nl.ParseRouteAttr(info[unix.IFLA_INFO_DATA]) // netdev has parsed them once already
	for _, o := range options {
		switch o.Attr.Type {
		case unix.IFLA_VXLAN_LOCAL, unix.IFLA_VXLAN_GROUP:
			family = IPv4
		case unix.IFLA_VXLAN_LOCAL6, unix.IFLA_VXLAN_GROUP6:
			family = IPv6
		default:
			on := len(o.Value) == 0 || o.Value[0] != 0 // a flag is either an empty attribute or a byte
			if name, ok := receiveFlags[o.Attr.Type]; ok && on {
				flags = append(flags, name)
			}
		}
	}
	if slices.Contains(flags, "external") {
		family = Both
	}
	return family, flags
}
