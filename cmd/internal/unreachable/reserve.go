package unreachable

import (
	"encoding/binary"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Reserve keeps Docker from choosing IPv4 subnets, and no others, for its new networks. Docker skips a subnet that overlaps
// a route of link scope in the main table. The route is to the subnet's last address, so it hides no host. Docker 28 goes on
// searching behind the route, so an earlier address would lead it into the subnet.
func Reserve(subnets []netip.Prefix) error {
	wanted := map[netip.Prefix]int{}
	for _, s := range subnets {
		if s.Addr().Is4() {
			last := binary.BigEndian.Uint32(s.Addr().AsSlice()) | (1<<(32-s.Bits()) - 1)
			wanted[netip.PrefixFrom(netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, last))), 32)] = unix.RTN_UNREACHABLE
		}
	}
	return setRoutes(unix.AF_INET, unix.RT_TABLE_MAIN, netlink.SCOPE_LINK, wanted)
}
