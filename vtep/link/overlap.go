package link

import (
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/route"
)

// RouteOverlapping describes a route in the main table that overlaps with p, such as "10.42.0.0/16 dev eth1". It
// ignores default routes, including those of a full-tunnel VPN, and routes through gateway interfaces, which the cluster
// checks. It returns "" if there is no such route or the lookup fails.
func RouteOverlapping(p netip.Prefix) string {
	return overlapping(p, func(r *netlink.Route, _ netip.Prefix) bool {
		l, err := netlink.LinkByIndex(r.LinkIndex)
		return err != nil || !strings.HasPrefix(l.Attrs().Alias, gatewayMark)
	})
}

// overlapping is RouteOverlapping for the routes that matters selects.
func overlapping(p netip.Prefix, matters func(*netlink.Route, netip.Prefix) bool) string {
	routes, err := listRoutes(p.Addr(), unix.RT_TABLE_MAIN)
	if err != nil {
		return ""
	}
	for i := range routes {
		r := &routes[i]
		key, ok := keyOf(r)
		if !ok || route.IsDefault(key.dst) || !key.dst.Overlaps(p) || !matters(r, key.dst) {
			continue
		}
		words := []string{key.dst.String()}
		if r.Gw != nil {
			words = append(words, "via "+r.Gw.String())
		}
		if l, err := netlink.LinkByIndex(r.LinkIndex); err == nil {
			words = append(words, "dev "+l.Attrs().Name)
		}
		return strings.Join(words, " ")
	}
	return ""
}
