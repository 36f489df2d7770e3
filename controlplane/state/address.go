package state

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// Without returns a node's addresses minus lost. Every node needs an address, so it returns a placeholder if none remain.
func Without(n *statev1.Node, lost []string) []string {
	left := slices.DeleteFunc(slices.Clone(n.GetAddresses()), func(a string) bool { return slices.Contains(lost, a) })
	if id := idOrZero(n.GetId()); len(left) == 0 && id != 0 {
		left = append(left, addr.Placeholder(id).String())
	}
	return left
}

// Addresses returns a node's candidate underlay addresses, the preferred one first. It omits the placeholder from
// Without.
func Addresses(n *statev1.Node) []netip.Addr {
	var out []netip.Addr
	for _, s := range n.GetAddresses() {
		if a, err := netip.ParseAddr(s); err == nil && !addr.IsPlaceholder(a) {
			out = append(out, a)
		}
	}
	return out
}

// checkDNSName refuses a name that cannot be the host of host:port. "" is no name.
func checkDNSName(name string) *refusal {
	const maxLen = 254 // with a final dot
	if len(name) > maxLen || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-_.") != "" {
		return invalid("dns_name", "%s is not a DNS name: give at most %d lower-case letters, digits, hyphens and dots", show(name), maxLen)
	}
	return nil
}
