//go:build linux

package link

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// Route is the result of a route lookup.
type Route struct {
	Src    netip.Addr // the source address that the kernel would choose
	Device string     // outgoing device
	Index  int        // its interface index
	// MTU is the device MTU, or the configured route MTU if that is smaller. It ignores path MTUs learned from ICMP,
	// which can be forged.
	MTU mtu.UnderlayMTU
}

// RouteTo asks the kernel for its route to dst. The error names dst and wraps the kernel's answer, such as
// ENETUNREACH. Routing rules that select by source address or port do not apply.
func RouteTo(dst netip.Addr) (Route, error) { return RouteFrom(netip.Addr{}, dst) }

// RouteFrom is RouteTo for packets whose source address is src; the zero Addr leaves the choice to the kernel.
func RouteFrom(src, dst netip.Addr) (Route, error) {
	r, err := route.Lookup(route.Flow{Src: src, Dst: dst})
	return Route{Src: r.Src, Device: r.Device, Index: r.Index, MTU: mtu.UnderlayMTU(r.MTU)}, err
}

// HasAddress reports whether a is assigned to this host, and to which device. It returns false if the lookup fails.
func HasAddress(a netip.Addr) (device string, ok bool) {
	a = a.Unmap()
	if !a.IsValid() {
		return "", false
	}
	addrs, err := nldump.Addresses(nil, familyOf(a))
	if err != nil {
		return "", false
	}
	for _, have := range addrs {
		ip, _ := netip.AddrFromSlice(have.IP)
		// The loopback device's address makes all of 127.0.0.0/8 local.
		whole := a.Is4() && a.IsLoopback() && ip.Unmap().IsLoopback()
		if ip.Unmap() != a.WithZone("") && !whole {
			continue
		}
		l, err := netlink.LinkByIndex(have.LinkIndex)
		if err != nil {
			continue // the device was just removed
		}
		if zone := a.Zone(); zone != "" && zone != l.Attrs().Name {
			continue // a link-local address of another device
		}
		return l.Attrs().Name, true
	}
	return "", false
}

// StableSource returns a long-lived source address for dst. That is the route's source, unless it is a temporary IPv6
// address (RFC 8981) and the host has a stable one.
func StableSource(dst netip.Addr) (netip.Addr, error) {
	r, err := RouteTo(dst)
	if err != nil || r.Src.Is4() || !r.Src.IsGlobalUnicast() {
		return r.Src, err
	}
	const preferPublic = 2 // IPV6_PREFER_SRC_PUBLIC (RFC 5014)
	d := net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		failed := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_ADDR_PREFERENCES, preferPublic)
		})
		return errors.Join(failed, err)
	}}
	c, err := d.Dial("udp6", netip.AddrPortFrom(dst, header.VXLANPort).String()) // sends nothing
	if err != nil {
		return netip.Addr{}, fmt.Errorf("find a stable source address for %v: %w", dst, err)
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr(), nil
}

// familyOf returns the netlink address family of a.
func familyOf(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

// carries reports whether a device with this MTU can have the address a. Below 1280 bytes the kernel turns IPv6 off.
func carries(size int, a netip.Addr) bool { return !a.Is6() || size >= int(mtu.MinIPv6) }

// listRoutes returns the routes of a's family in a table.
func listRoutes(a netip.Addr, table int) ([]netlink.Route, error) {
	return nldump.FilteredRoutes(familyOf(a), &netlink.Route{Table: table}, netlink.RT_FILTER_TABLE)
}

// listAddresses returns the addresses of a device, or of all if l is nil.
func listAddresses(l netlink.Link) ([]netlink.Addr, error) {
	return nldump.Addresses(l, netlink.FAMILY_ALL)
}

// routesOf returns the routes of a device in one table, or in all with RT_TABLE_UNSPEC. The kernel filters the dump,
// because a host may have thousands of other routes.
func routesOf(l netlink.Link, table int) ([]netlink.Route, error) {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer h.Close()
	_ = h.SetStrictCheck(true) // older kernels send all routes, and the library filters them
	all, err := nldump.Retry(func() ([]netlink.Route, error) {
		onDevice := &netlink.Route{LinkIndex: l.Attrs().Index}
		return h.RouteListFiltered(netlink.FAMILY_ALL, onDevice, netlink.RT_FILTER_OIF|netlink.RT_FILTER_TABLE)
	})
	return slices.DeleteFunc(all, func(r netlink.Route) bool { return table != unix.RT_TABLE_UNSPEC && r.Table != table }), err
}

// addressesOf returns the addresses of a device, with only IPNet and LinkIndex set. Unlike netlink.AddrList, it lets
// the kernel filter the dump. Kernels before 4.20 return the addresses of all devices.
func addressesOf(l netlink.Link) ([]netlink.Addr, error) {
	s, err := nl.Subscribe(unix.NETLINK_ROUTE) // to no group
	if err != nil {
		return nil, err
	}
	defer s.Close()
	_ = unix.SetsockoptInt(s.GetFd(), unix.SOL_NETLINK, unix.NETLINK_GET_STRICT_CHK, 1)
	req, which := nl.NewNetlinkRequest(unix.RTM_GETADDR, unix.NLM_F_DUMP), nl.NewIfAddrmsg(netlink.FAMILY_ALL)
	req.Sockets, which.Index = map[int]*nl.SocketHandle{unix.NETLINK_ROUTE: {Socket: s}}, uint32(l.Attrs().Index)
	req.AddData(which)
	messages, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWADDR)
	if err != nil {
		return nil, err
	}
	var out []netlink.Addr
	for _, m := range messages {
		head := nl.DeserializeIfAddrmsg(m)
		attributes, err := nl.ParseRouteAttrAsMap(m[head.Len():])
		if err != nil {
			return nil, err
		}
		own, ok := attributes[unix.IFA_LOCAL] // if present, IFA_ADDRESS may be the peer's address
		if !ok {
			own = attributes[unix.IFA_ADDRESS]
		}
		mask := net.CIDRMask(int(head.Prefixlen), 8*len(own.Value))
		out = append(out, netlink.Addr{IPNet: &net.IPNet{IP: own.Value, Mask: mask}, LinkIndex: int(head.Index)})
	}
	return out, nil
}
