package unreachable

import (
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Reserve keeps Docker from choosing IPv4 subnets, and no others, for its new networks. Docker skips a subnet that overlaps
// a route of link scope in the main table. The route is to the subnet's first address, so it hides no host.
func Reserve(subnets []netip.Prefix) error {
	wanted := map[netip.Prefix]int{}
	for _, s := range subnets {
		if s.Addr().Is4() {
			wanted[netip.PrefixFrom(s.Addr(), 32)] = unix.RTN_UNREACHABLE
		}
	}
	return setRoutes(unix.AF_INET, unix.RT_TABLE_MAIN, netlink.SCOPE_LINK, wanted)
}
