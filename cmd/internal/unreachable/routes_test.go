package unreachable

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A resolver of the host inside an encrypted subnet stays reachable, until it is no resolver any more.
func TestExceptions(t *testing.T) {
	linktest.Enter(t)
	lo, err := netlink.LinkByName("lo")
	linktest.Must(t, err)
	_, everything, _ := net.ParseCIDR("0.0.0.0/0")
	linktest.Must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: lo.Attrs().Index, Dst: everything}))
	subnets, resolver := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}, netip.MustParseAddr("10.0.0.2")
	routed := func(a netip.Addr) bool {
		_, err := netlink.RouteGet(a.AsSlice())
		return err == nil
	}
	for _, except := range [][]netip.Addr{{resolver}, {resolver}, nil} {
		linktest.Must(t, Set(subnets, except))
		if routed(resolver) != (except != nil) || routed(resolver.Next()) {
			t.Errorf("except %v: the resolver is routed: %v, its neighbour: %v", except, routed(resolver), routed(resolver.Next()))
		}
	}
}
