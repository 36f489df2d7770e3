//go:build linux

package link

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// routeProtocol is the route protocol number of overlayd's default routes, shown as "proto" by `ip route`. It only has to
// differ from those of routing daemons.
const routeProtocol = 111

// The metrics of these routes are above those that `ip route add default` gets: 0 for IPv4 and 1024 for IPv6. So that
// command works in a container, and its route wins.
const (
	preferredMetric = 2048 // via one of Veth.Preferred
	defaultMetric   = 4096
	deadEndMetric   = 8192 // via the network's anycast gateway, which answers but does not route
)

// defaultRoutes reconciles the default routes of an interface. routes holds its current routes.
func (r *repair) defaultRoutes(l netlink.Link, v Veth, gateways []netip.Addr, routes []netlink.Route, out *Connected) {
	r.fail(dropFormerRoutes(l, v, routes))
	for _, g := range gateways {
		metric := defaultMetric
		if slices.Contains(v.Preferred, g) {
			metric = preferredMetric
		} else if slices.Contains(v.Former, g) {
			metric = deadEndMetric
		}
		i := slices.IndexFunc(routes, func(x netlink.Route) bool {
			return isDefault(&x) && x.Protocol == routeProtocol && x.Gw.Equal(g.AsSlice())
		})
		if i >= 0 && routes[i].Priority != metric {
			r.fail(changeMetric(l, g, &routes[i], metric))
		}
		r.gateway(l, g, metric, i >= 0, out)
	}
}

// dropFormerRoutes removes overlayd's default routes via former gateways from an interface.
func dropFormerRoutes(l netlink.Link, v Veth, routes []netlink.Route) error {
	for i := range routes {
		r := &routes[i]
		g, ok := netip.AddrFromSlice(r.Gw)
		g = g.Unmap()
		if !ok || !isDefault(r) {
			continue
		}
		ours := r.Protocol == routeProtocol || slices.Contains(v.Former, g)
		stillWanted := slices.Contains(v.Gateways, g)
		if !ours || stillWanted {
			continue
		}
		if err := removeDefaultRoute(l, r); err != nil {
			return err
		}
	}
	return nil
}

// changeMetric replaces a default route without a gap. If another default route has that metric, it takes over.
func changeMetric(l netlink.Link, g netip.Addr, old *netlink.Route, metric int) error {
	if err := addDefaultRoute(l, g, metric); err != nil && !errors.Is(err, unix.EEXIST) {
		return err
	}
	return removeDefaultRoute(l, old)
}

// gateway adds a default route via g, unless the container already has a default route. An overlayd route with a higher
// metric does not count. added means that the route via g exists, whether or not it is in use.
func (r *repair) gateway(l netlink.Link, g netip.Addr, metric int, added bool, out *Connected) {
	d, err := defaultRoute(g)
	if err != nil {
		r.fail(err)
		return
	}
	missing := d == nil || d.Protocol == routeProtocol && d.Priority > metric
	if !missing && (d.LinkIndex != l.Attrs().Index || !d.Gw.Equal(g.AsSlice())) {
		out.Elsewhere = append(out.Elsewhere, g)
		if !added {
			out.note("there is a default route already, so none was added via %v: see `ip route` in the container", g)
		}
	}
	r.do(!missing, "default route via "+g.String(), func() error { return addDefaultRoute(l, g, metric) })
}

func addDefaultRoute(l netlink.Link, g netip.Addr, metric int) error {
	err := netlink.RouteAdd(&netlink.Route{
		LinkIndex: l.Attrs().Index, Dst: defaultPrefix(g), Gw: g.AsSlice(), Protocol: routeProtocol, Priority: metric,
	})
	if err != nil {
		return fmt.Errorf("device %q: add a default route via %v: %w", l.Attrs().Name, g, err)
	}
	return nil
}

func removeDefaultRoute(l netlink.Link, r *netlink.Route) error {
	if err := netlink.RouteDel(r); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("device %q: remove the default route via %v: %w", l.Attrs().Name, r.Gw, err)
	}
	return nil
}
