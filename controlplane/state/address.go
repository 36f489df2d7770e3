package state

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// nowhere is the prefix whose packets every router discards (RFC 6666). Each node needs an address. A node that lost
// its only one to another node gets one of these, which ends in the node's ID, so nobody else has it.
var nowhere = netip.MustParsePrefix("100::/64")

// Without returns the addresses that a node keeps when it loses some. It returns at least one, which may lead
// nowhere.
func Without(n *statev1.Node, lost []string) []string {
	left := slices.DeleteFunc(slices.Clone(n.GetAddresses()), func(a string) bool { return slices.Contains(lost, a) })
	if id := idOrZero(n.GetId()); len(left) == 0 && id != 0 {
		a := nowhere.Addr().As16()
		binary.BigEndian.PutUint64(a[8:], id)
		left = append(left, netip.AddrFrom16(a).String())
	}
	return left
}

// Addresses returns the candidate underlay addresses of a node, the preferred one first. It returns none for a node
// whose place is unknown.
func Addresses(n *statev1.Node) []netip.Addr {
	var out []netip.Addr
	for _, s := range n.GetAddresses() {
		if a, err := netip.ParseAddr(s); err == nil && !nowhere.Contains(a) {
			out = append(out, a)
		}
	}
	return out
}
