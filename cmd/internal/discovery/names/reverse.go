package names

import (
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
)

// reversed parses a reverse-lookup name (RFC 1035, section 3.5; RFC 3596, section 2.5). The name must be in lower case,
// without a trailing dot.
func reversed(name string) (netip.Addr, bool) {
	if s, ok := strings.CutSuffix(name, ".in-addr.arpa"); ok {
		parts := strings.Split(s, ".")
		slices.Reverse(parts)
		a, err := netip.ParseAddr(strings.Join(parts, "."))
		return a, err == nil && a.Is4()
	}
	if s, ok := strings.CutSuffix(name, ".ip6.arpa"); ok {
		digits := strings.Split(s, ".")
		slices.Reverse(digits)
		b, err := hex.DecodeString(strings.Join(digits, ""))
		if err != nil || len(digits) != 32 {
			return netip.Addr{}, false
		}
		a, ok := netip.AddrFromSlice(b)
		return a, ok
	}
	return netip.Addr{}, false
}
