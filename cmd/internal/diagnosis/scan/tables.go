package scan

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// maxRoutes limits the routes of one namespace. A router with a full BGP table has more, and gives only its connected and
// default routes beyond the limit.
const maxRoutes = 20_000

// readTables reads the addresses, routes and neighbours of the calling thread's namespace. n has the links.
func readTables(n *facts.Namespace) error {
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer h.Close()
	addresses, errAddresses := nldump.BestEffort(func() ([]netlink.Addr, error) { return h.AddrList(nil, netlink.FAMILY_ALL) })
	for _, a := range addresses {
		if l := n.Link(a.LinkIndex); l != nil && !netdev.OnlyForARP(a) {
			l.Addresses = append(l.Addresses, route.Prefix(a.IPNet))
			global6 := Address(a.IP).Is6() && Address(a.IP).IsGlobalUnicast()
			l.Autoconfigured = l.Autoconfigured || global6 && a.Flags&unix.IFA_F_PERMANENT == 0
		}
	}
	var errRoutes error
	n.Routes, errRoutes = nldump.BestEffort(func() ([]facts.Route, error) { return routes(h) })
	errNeighbors := readNeighbors(h, n)
	// Docker creates its devices for IPv6 with the unspecified address, which the kernel does not report.
	for _, l := range n.Tunnels() {
		l.VXLAN.Six = l.VXLAN.Six || slices.ContainsFunc(n.Remotes(l.Index), netip.Addr.Is6)
	}
	return errors.Join(errAddresses, errRoutes, errNeighbors)
}

func routes(h *netlink.Handle) (out []facts.Route, err error) {
	err = h.RouteListFilteredIter(netlink.FAMILY_ALL, &netlink.Route{}, 0, func(r netlink.Route) bool {
		dst := route.Destination(&r)
		overLimit := len(out) >= maxRoutes && r.Gw != nil && !route.IsDefault(dst) // connected and default routes are always kept
		if r.Type != unix.RTN_UNICAST || !dst.IsValid() || overLimit {
			return true
		}
		one := newRoute(&r)
		if len(r.MultiPath) == 0 {
			out = append(out, one)
		}
		for _, hop := range r.MultiPath {
			one.Gateway, one.Link = gateway(hop.Gw, hop.Via), hop.LinkIndex
			out = append(out, one)
		}
		return true
	})
	return out, err
}

func newRoute(r *netlink.Route) facts.Route {
	return facts.Route{
		Dst: route.Destination(r), Gateway: gateway(r.Gw, r.Via), Link: r.LinkIndex, MTU: r.MTU, Metric: r.Priority, Source: Address(r.Src),
		Own: r.Protocol == facts.OwnProtocol, Protocol: int(r.Protocol),
	}
}

func gateway(ip []byte, other netlink.Destination) netip.Addr {
	if via, ok := other.(*netlink.Via); ok {
		return Address(via.Addr)
	}
	return Address(ip)
}

// readNeighbors replaces the neighbours and the FDB of n.
func readNeighbors(h *netlink.Handle, n *facts.Namespace) error {
	n.Neighbors, n.FDB = nil, nil
	all, err := nldump.BestEffort(func() ([]netlink.Neigh, error) { return h.NeighList(0, netlink.FAMILY_ALL) })
	for _, e := range all {
		if e.State&unix.NUD_NOARP == 0 || e.Flags&unix.NTF_EXT_LEARNED != 0 { // the others are multicast and loopback addresses
			n.Neighbors = append(n.Neighbors, facts.Neighbor{
				Link:    e.LinkIndex,
				Address: Address(e.IP),
				MAC:     e.HardwareAddr.String(),
				State:   e.State,
			})
		}
	}
	if len(n.Tunnels()) == 0 {
		return err
	}
	all, errFDB := nldump.BestEffort(func() ([]netlink.Neigh, error) { return h.NeighList(0, unix.AF_BRIDGE) })
	for _, e := range all {
		if l := n.Link(e.LinkIndex); l != nil && l.VXLAN != nil && e.IP != nil {
			n.FDB = append(n.FDB, facts.FDBEntry{
				Link:   e.LinkIndex,
				MAC:    e.HardwareAddr.String(),
				Remote: Address(e.IP),
				Static: e.State&(unix.NUD_PERMANENT|unix.NUD_NOARP) != 0,
			})
		}
	}
	return cmp.Or(err, errFDB)
}
