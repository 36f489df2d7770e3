package routed

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/route"
)

// The protocol number marks the routes. Their metric is firstMetric plus the VNI, which identifies the network of a
// route without a device.
const protocol, firstMetric = 112, 10000

// setRoutes routes each remote block via its host. Local blocks get an unreachable route, so unused addresses cause no
// ARP or ND requests.
func setRoutes(vni addr.VNI, spec *Spec, device *netlink.LinkAttrs, have []netlink.Route) (err error) {
	wanted, metric := map[netip.Prefix]*netlink.Route{}, firstMetric+int(vni)
	for block, via := range spec.Remote {
		if device.Flags&net.FlagUp != 0 && (via.Is4() || mtu.OverlayMTU(device.MTU).CarriesIPv6()) {
			wanted[block] = &netlink.Route{Type: unix.RTN_UNICAST, LinkIndex: device.Index, Gw: via.AsSlice()}
		}
	}
	for _, block := range spec.Blocks {
		wanted[block] = &netlink.Route{Type: unix.RTN_UNREACHABLE}
	}
	for _, r := range have {
		if r.Protocol != protocol || r.Priority != metric {
			continue
		}
		if want := wanted[route.Destination(&r)]; want != nil && want.Type == r.Type && want.Gw.Equal(r.Gw) {
			delete(wanted, route.Destination(&r))
		} else if failed := netlink.RouteDel(&netlink.Route{Dst: r.Dst, Type: r.Type, Protocol: protocol, Priority: metric}); failed != nil && !errors.Is(failed, unix.ESRCH) {
			err = cmp.Or(err, fmt.Errorf("delete the route to %v: %w", r.Dst, failed))
		}
	}
	for block, r := range wanted {
		r.Dst, r.Protocol, r.Priority = route.Network(block), protocol, metric
		if failed := netlink.RouteReplace(r); failed != nil {
			err = cmp.Or(err, fmt.Errorf("add a route to %v: %w", block, failed))
		}
	}
	return err
}
