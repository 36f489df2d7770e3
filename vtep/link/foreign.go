//go:build linux

package link

import (
	"fmt"
	"net"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/osthread"
)

// ForeignUplinks lists the namespace's default routes through devices that another program provided: physical devices,
// and veths, macvlans and the like whose peer or parent is in the calling thread's namespace. A container cannot create
// such a device. overlayd's interfaces do not count, because their peer is in a sandbox.
//
// For each route it returns the name of the peer or parent, or of its bridge; "" for a physical device.
func (n *Namespace) ForeignUplinks() (names []string, err error) {
	host, err := OpenNamespace(osthread.NetworkPath)
	if err != nil {
		return nil, err
	}
	defer host.Close()
	var physical int
	var parents []int
	err = n.Do(func() (err error) {
		physical, parents, err = foreignDefaultRoutes(host)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the default routes of %s: %w", n.path, err)
	}
	for range physical {
		names = append(names, "")
	}
	for _, index := range parents {
		l, err := netlink.LinkByIndex(index)
		if err == nil && l.Attrs().MasterIndex != 0 {
			l, err = netlink.LinkByIndex(l.Attrs().MasterIndex)
		}
		if err != nil {
			return nil, fmt.Errorf("find the host's side of the default route of %s: %w", n.path, err)
		}
		names = append(names, l.Attrs().Name)
	}
	return names, nil
}

// foreignDefaultRoutes reads the default routes of the calling thread's namespace. It counts those through physical devices. For each
// route through a device whose peer or parent is in host, it returns the index of that peer or parent.
func foreignDefaultRoutes(host *Namespace) (physical int, parents []int, err error) {
	routes, err := nldump.Routes(nil, netlink.FAMILY_ALL)
	if err != nil {
		return 0, nil, err
	}
	for _, r := range routes {
		index := r.LinkIndex
		if len(r.MultiPath) > 0 {
			index = r.MultiPath[0].LinkIndex
		}
		if index == 0 || !isDefault(&r) {
			continue
		}
		l, err := netlink.LinkByIndex(index) // makes the kernel assign an nsid to the peer's namespace
		if err != nil {
			return 0, nil, err
		}
		hostID, err := netlink.GetNetNsIdByFd(host.fd)
		if err != nil {
			return 0, nil, err
		}
		switch a := l.Attrs(); {
		case l.Type() == "device" && a.Flags&net.FlagLoopback == 0:
			physical++
		case hostID >= 0 && a.NetNsID == hostID && a.ParentIndex > 0:
			parents = append(parents, a.ParentIndex)
		}
	}
	return physical, parents, nil
}
