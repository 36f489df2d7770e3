package convert

import (
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

func parseAll[T any](texts []string, parse func(string) (T, error)) (out []T) {
	for _, s := range texts {
		if v, err := parse(s); err == nil {
			out = append(out, v)
		}
	}
	return out
}

// Addrs parses IP addresses.
func Addrs(texts []string) []netip.Addr { return parseAll(texts, netip.ParseAddr) }

// Prefixes parses prefixes.
func Prefixes(texts []string) []netip.Prefix { return parseAll(texts, netip.ParsePrefix) }

// HostPrefixes parses IP addresses into prefixes of one address each.
func HostPrefixes(texts []string) (out []netip.Prefix) {
	for _, a := range Addrs(texts) {
		out = append(out, netip.PrefixFrom(a, a.BitLen()))
	}
	return out
}

// Contains reports whether one of the prefixes contains an address.
func Contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// IPv4Subnet returns the IPv4 subnet of a network. It is invalid if there is none.
func IPv4Subnet(n *statev1.Network) netip.Prefix {
	for _, p := range Prefixes(n.Subnets) {
		if p.Addr().Is4() {
			return p
		}
	}
	return netip.Prefix{}
}

// MACs parses MAC addresses.
func MACs(texts []string) [][]byte {
	return parseAll(texts, func(s string) ([]byte, error) {
		m, err := addr.ParseMAC(s)
		return m[:], err
	})
}

// MACText formats a MAC address, or returns "".
func MACText(b []byte) string {
	if len(b) != len(addr.MAC{}) {
		return ""
	}
	return addr.MAC(b).String()
}

// MACTexts formats MAC addresses.
func MACTexts(list [][]byte) (out []string) {
	for _, m := range list {
		out = append(out, MACText(m))
	}
	return out
}

// Permit returns what an endpoint may use besides its own addresses.
func Permit(router bool, prefixes, macs []string) addr.Permit {
	return addr.Permit{Router: router, Addresses: Prefixes(prefixes), MACs: parseAll(macs, addr.ParseMAC)}
}

// Texts formats values.
func Texts[T interface{ String() string }](values []T) (out []string) {
	for _, v := range values {
		out = append(out, v.String())
	}
	return out
}

// Overlap reports whether two lists have an element in common.
func Overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return slices.Contains(b, s) })
}

// Subset reports whether b has every element of a.
func Subset(a, b []string) bool {
	return !slices.ContainsFunc(a, func(s string) bool { return !slices.Contains(b, s) })
}
