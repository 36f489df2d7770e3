//go:build linux

package vxlans

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// noNamespace stands for a namespace ID that is absent (NETNSA_NSID_NOT_ASSIGNED).
const noNamespace = -1

// skipStats is RTEXT_FILTER_SKIP_STATS.
const skipStats = 1 << 3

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
	c, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	here, err := links(c, noNamespace)
	if err != nil {
		return nil, err
	}
	var devices []Device
	for _, l := range here {
		if !l.vxlan {
			return nil, nil // The kernel ignores the filter while its vxlan module is not loaded.
		}
		if l.socketNamespace == noNamespace {
			devices = append(devices, l.device(false))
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
		if l.socketNamespace == self {
			devices = append(devices, l.device(true))
		}
	}
	return devices, nil
}

// linksElsewhere returns the VXLAN devices in other namespaces whose socket is not in the device's own namespace.
func linksElsewhere(c *netlink.Conn) ([]link, error) {
	namespaces, err := dump(c, unix.RTM_GETNSID, make([]byte, unix.NLMSG_ALIGNTO))
	if err != nil {
		return nil, err
	}
	var away []link
	for _, m := range namespaces {
		id, err := namespaceID(m)
		if err != nil {
			return nil, err
		}
		there, err := links(c, id)
		// The namespace is gone, or closed to the caller.
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EACCES) {
			continue
		}
		if err != nil {
			return nil, err
		}
		away = append(away, slices.DeleteFunc(there, func(l link) bool { return !l.vxlan || l.socketNamespace == noNamespace })...)
	}
	return away, nil
}

// dump runs a dump request. It repeats the request if a concurrent change has made the answer inconsistent, and takes
// the last answer on a host that never stops changing.
func dump(c *netlink.Conn, kind netlink.HeaderType, data []byte) (answer []netlink.Message, err error) {
	for range 5 {
		answer, err = c.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Dump}, Data: data})
		if !slices.ContainsFunc(answer, func(m netlink.Message) bool { return m.Header.Flags&netlink.DumpInterrupted != 0 }) {
			break
		}
	}
	return answer, err
}

// ownID returns the ID that the namespace of the calling thread has for itself.
func ownID(c *netlink.Conn) (int32, error) {
	f, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return 0, err
	}
	defer f.Close()
	e := netlink.NewAttributeEncoder()
	e.Uint32(unix.NETNSA_FD, uint32(f.Fd()))
	attrs, err := e.Encode()
	if err != nil {
		return 0, err
	}
	answer, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: unix.RTM_GETNSID, Flags: netlink.Request},
		Data:   append(make([]byte, unix.NLMSG_ALIGNTO), attrs...),
	})
	if err != nil || len(answer) == 0 {
		return noNamespace, err
	}
	return namespaceID(answer[0])
}

// attributes returns a decoder for what follows the fixed header of m.
func attributes(m netlink.Message, headerLen int) (*netlink.AttributeDecoder, error) {
	if len(m.Data) < headerLen {
		return nil, fmt.Errorf("a netlink message of type %d has only %d bytes", m.Header.Type, len(m.Data))
	}
	return netlink.NewAttributeDecoder(m.Data[headerLen:])
}

// namespaceID decodes an RTM_NEWNSID message.
func namespaceID(m netlink.Message) (int32, error) {
	d, err := attributes(m, unix.NLMSG_ALIGNTO)
	if err != nil {
		return 0, err
	}
	for d.Next() {
		if d.Type() == unix.NETNSA_NSID {
			return d.Int32(), d.Err()
		}
	}
	return noNamespace, d.Err()
}

// link is a decoded RTM_NEWLINK message.
type link struct {
	Device
	vxlan bool
	alias string
	// socketNamespace is noNamespace if the socket is in the device's own namespace.
	socketNamespace       int32
	proxy, l2miss, l3miss bool
}

func (l link) device(elsewhere bool) Device {
	d := l.Device
	d.Elsewhere = elsewhere
	d.Own = strings.HasPrefix(d.Name, OwnPrefix) || strings.HasPrefix(l.alias, OwnPrefix)
	d.Owner = owner(d, l.proxy && l.l2miss && l.l3miss)
	return d
}

// links asks for the VXLAN devices in the namespace with the given ID, or in the caller's for noNamespace.
func links(c *netlink.Conn, namespace int32) ([]link, error) {
	e := netlink.NewAttributeEncoder()
	e.Uint32(unix.IFLA_EXT_MASK, skipStats)
	e.Nested(unix.IFLA_LINKINFO, func(e *netlink.AttributeEncoder) error {
		e.String(unix.IFLA_INFO_KIND, "vxlan")
		return nil
	})
	if namespace != noNamespace {
		e.Int32(unix.IFLA_TARGET_NETNSID, namespace)
	}
	attrs, err := e.Encode()
	if err != nil {
		return nil, err
	}
	answer, err := dump(c, unix.RTM_GETLINK, append(make([]byte, unix.SizeofIfInfomsg), attrs...))
	if err != nil {
		return nil, err
	}
	found := make([]link, len(answer))
	for i, m := range answer {
		found[i].Namespace = max(0, int(namespace))
		if err := found[i].decode(m); err != nil {
			return nil, err
		}
	}
	return found, nil
}

func (l *link) decode(m netlink.Message) error {
	d, err := attributes(m, unix.SizeofIfInfomsg)
	if err != nil {
		return err
	}
	l.Index = int(binary.NativeEndian.Uint32(m.Data[4:]))
	l.Up = binary.NativeEndian.Uint32(m.Data[8:])&unix.IFF_UP != 0
	l.socketNamespace = noNamespace
	for d.Next() {
		switch d.Type() {
		case unix.IFLA_IFNAME:
			l.Name = d.String()
		case unix.IFLA_MTU:
			l.MTU = int(d.Uint32())
		case unix.IFLA_IFALIAS:
			l.alias = d.String()
		case unix.IFLA_LINK_NETNSID:
			l.socketNamespace = d.Int32()
		case unix.IFLA_LINKINFO:
			d.Nested(l.decodeInfo)
		}
	}
	return d.Err()
}

func (l *link) decodeInfo(d *netlink.AttributeDecoder) error {
	for d.Next() {
		switch {
		case d.Type() == unix.IFLA_INFO_KIND:
			l.vxlan = d.String() == "vxlan"
		case d.Type() == unix.IFLA_INFO_DATA && l.vxlan:
			d.Nested(l.decodeOptions)
		}
	}
	return nil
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

func (l *link) decodeOptions(d *netlink.AttributeDecoder) error {
	// An option is either an empty attribute or a byte.
	on := func() bool { b := d.Bytes(); return len(b) == 0 || b[0] != 0 }
	for d.Next() {
		switch d.Type() {
		case unix.IFLA_VXLAN_ID:
			l.VNI = d.Uint32()
		case unix.IFLA_VXLAN_PORT:
			if b := d.Bytes(); len(b) == 2 {
				l.Port = binary.BigEndian.Uint16(b)
			}
		case unix.IFLA_VXLAN_LOCAL, unix.IFLA_VXLAN_GROUP:
			l.Family = IPv4
		case unix.IFLA_VXLAN_LOCAL6, unix.IFLA_VXLAN_GROUP6:
			l.Family = IPv6
		case unix.IFLA_VXLAN_PROXY:
			l.proxy = on()
		case unix.IFLA_VXLAN_L2MISS:
			l.l2miss = on()
		case unix.IFLA_VXLAN_L3MISS:
			l.l3miss = on()
		default:
			if name, ok := receiveFlags[d.Type()]; ok && on() {
				l.Flags = append(l.Flags, name)
			}
		}
	}
	if slices.Contains(l.Flags, "external") {
		l.Family = Both
	}
	return nil
}
