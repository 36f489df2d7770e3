//go:build linux

package link

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// Uplink returns the device and MTU of the IPv4 default route, or else of the IPv6 one. The name is "" if there is
// neither.
func Uplink() (device string, size int) {
	for _, a := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		r, err := defaultRoute(a)
		if err != nil || r == nil {
			continue
		}
		index := r.LinkIndex
		if len(r.MultiPath) > 0 {
			index = r.MultiPath[0].LinkIndex
		}
		l, err := netlink.LinkByIndex(index)
		if err != nil {
			continue
		}
		size = l.Attrs().MTU
		if r.MTU > 0 {
			size = min(size, r.MTU)
		}
		return l.Attrs().Name, size
	}
	return "", 0
}

// BridgeOf returns the bridge of which a device is a port, or "".
func BridgeOf(device string) string {
	l, err := linkByName(device)
	if err != nil || l.Attrs().MasterIndex == 0 {
		return ""
	}
	l, err = netlink.LinkByIndex(l.Attrs().MasterIndex)
	if err != nil || l.Type() != "bridge" {
		return ""
	}
	return l.Attrs().Name
}

// Device is a name with an MTU in bytes.
type Device struct {
	Name string
	MTU  int
}

// RoutedBridges lists the bridges that have an address, and so are routed by this host.
func RoutedBridges() ([]Device, error) {
	bridges, err := nldump.Retry(func() ([][]byte, error) { // the kernel filters them: there may be thousands of other devices
		req, kind := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_DUMP), nl.NewRtAttr(unix.IFLA_LINKINFO, nil)
		kind.AddRtAttr(nl.IFLA_INFO_KIND, nl.ZeroTerminated("bridge"))
		req.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
		req.AddData(kind)
		return req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	})
	if err != nil {
		return nil, fmt.Errorf("list devices: %w", err)
	}
	if len(bridges) == 0 {
		return nil, nil
	}
	addresses, err := listAddresses(nil)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	routed := map[int]bool{}
	for _, a := range addresses {
		routed[a.LinkIndex] = routed[a.LinkIndex] || !a.IP.IsLinkLocalUnicast()
	}
	var out []Device
	for _, message := range bridges {
		if l, err := netlink.LinkDeserialize(nil, message); err == nil && l.Type() == "bridge" && routed[l.Attrs().Index] {
			out = append(out, Device{l.Attrs().Name, l.Attrs().MTU})
		}
	}
	return out, nil
}
