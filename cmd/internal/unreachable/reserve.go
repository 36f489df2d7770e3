package unreachable

import (
	"encoding/binary"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Reserve sets the IPv4 subnets that Docker must not choose for new networks. Docker skips a subnet that overlaps a
// link-scope route in the main table. The route covers only the subnet's last address, so it hides no host. An earlier
// address would not work, because Docker 28 resumes its search right after the route.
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
