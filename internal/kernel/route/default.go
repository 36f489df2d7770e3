package route

import "net/netip"

// MaxDefaultBits is the longest prefix length of a default route. Full-tunnel VPN clients override the host's default route with
// several short prefixes, such as 0.0.0.0/1 and 128.0.0.0/1, or 2000::/3 and fc00::/7. No site has a prefix shorter than /8.
const MaxDefaultBits = 7

// IsDefault reports whether a route to dst is a default route or a part of one. Such a route does not mean that the host uses
// those addresses. The zero Prefix counts as a default route.
func IsDefault(dst netip.Prefix) bool { return dst.Bits() <= MaxDefaultBits }
