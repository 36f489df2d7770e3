//go:build linux

package route

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// Main lists the main routing table, in both families.
func Main() ([]netlink.Route, error) {
	routes, err := nldump.Routes(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the routes: %w", err)
	}
	return routes, nil
}

// Destination returns the destination of a route. It is invalid for a route that is not for IP.
func Destination(r *netlink.Route) netip.Prefix { return Prefix(r.Dst) }

// Prefix converts a prefix of package netlink. It is invalid for nil.
func Prefix(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.Prefix{}
	}
	a, _ := netip.AddrFromSlice(n.IP)
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(a.Unmap(), bits)
}

// Network converts a prefix for package netlink.
func Network(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
