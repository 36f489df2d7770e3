package state

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// discardPrefix is the discard-only prefix (RFC 6666). Every node needs an address. A node that loses its last one gets
// a placeholder from this prefix, made unique by the node ID.
var discardPrefix = netip.MustParsePrefix("100::/64")

// Without returns a node's addresses minus lost. If none remain, it returns an unroutable placeholder.
func Without(n *statev1.Node, lost []string) []string {
	left := slices.DeleteFunc(slices.Clone(n.GetAddresses()), func(a string) bool { return slices.Contains(lost, a) })
	if id := idOrZero(n.GetId()); len(left) == 0 && id != 0 {
		a := discardPrefix.Addr().As16()
		binary.BigEndian.PutUint64(a[8:], id)
		left = append(left, netip.AddrFrom16(a).String())
	}
	return left
}

// Addresses returns a node's candidate underlay addresses, the preferred one first. It omits the placeholder from
// Without.
func Addresses(n *statev1.Node) []netip.Addr {
	var out []netip.Addr
	for _, s := range n.GetAddresses() {
		if a, err := netip.ParseAddr(s); err == nil && !discardPrefix.Contains(a) {
			out = append(out, a)
		}
	}
	return out
}
