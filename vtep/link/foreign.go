//go:build linux

package link

import (
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
)

// HasForeignUplink reports whether the namespace has a default route by a device that somebody else gave it: a physical one, or a
// veth, macvlan or the like whose other side is in the namespace of the calling thread. A container cannot create such a device.
// Interfaces of overlayd do not count, since their other side is in a sandbox.
func (n *Namespace) HasForeignUplink() (has bool, err error) {
	host, err := OpenNamespace(hostNamespace)
	if err != nil {
		return false, err
	}
	defer host.Close()
	err = n.Do(func() error {
		routes, err := whole(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
		if err != nil {
			return err
		}
		for _, r := range routes {
			index := r.LinkIndex
			if len(r.MultiPath) > 0 {
				index = r.MultiPath[0].LinkIndex
			}
			if index == 0 || !isDefault(&r) {
				continue
			}
			l, err := netlink.LinkByIndex(index) // which makes the kernel number the other side's namespace
			if err != nil {
				return err
			}
			number, err := netlink.GetNetNsIdByFd(host.fd)
			if err != nil {
				return err
			}
			physical := l.Type() == "device" && l.Attrs().Flags&net.FlagLoopback == 0
			if has = physical || number >= 0 && l.Attrs().NetNsID == number; has {
				break
			}
		}
		return nil
	})
	if err != nil {
		return false, fmt.Errorf("read the default routes of %s: %w", n.path, err)
	}
	return has, nil
}
