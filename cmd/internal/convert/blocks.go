package convert

import (
	"net/netip"
	"slices"
)

// RoutedDevice is the name prefix of a host's interface on a routed network. The VNI follows it.
const RoutedDevice = "ovr-"

// Allowed is an endpoint of the state or of the API.
type Allowed interface {
	GetName() string
	GetIps() []string
	GetAllowAddresses() []string
}

// Blocks returns the prefixes for which an endpoint without a name routes: the allowed ones whose first address is its own.
// Managers of all releases refuse a prefix that contains another endpoint's address, so blocks cannot overlap.
func Blocks(e Allowed) []netip.Prefix {
	return slices.DeleteFunc(Prefixes(e.GetAllowAddresses()), func(p netip.Prefix) bool {
		return e.GetName() != "" || p.IsSingleIP() || !slices.Contains(e.GetIps(), p.Addr().Next().String())
	})
}

// HostBlocks returns the blocks of an endpoint that is known to be a routed host. Release e12dd05 gave hosts an address outside
// of their block.
func HostBlocks(e Allowed, subnets []netip.Prefix) []netip.Prefix {
	if blocks := Blocks(e); len(blocks) > 0 {
		return blocks
	}
	return slices.DeleteFunc(Prefixes(e.GetAllowAddresses()), func(p netip.Prefix) bool {
		return p.IsSingleIP() || !slices.ContainsFunc(subnets, p.Overlaps)
	})
}
