package names

import (
	"bufio"
	"bytes"
	"net/netip"
	"slices"
	"strings"
)

// maxResolvers is how many resolvers a resolv.conf can name (resolv.conf(5)).
const maxResolvers = 3

// maxSearch limits the total length of the search domains, in bytes.
const maxSearch = 2048

// resolvConf holds the relevant settings of a resolv.conf.
type resolvConf struct {
	servers []netip.Addr
	search  []string // domains, without a dot at the end
}

// parseResolvConf parses a resolv.conf(5). Like the C library, it skips invalid lines and defaults to a resolver on
// localhost.
func parseResolvConf(data []byte) resolvConf {
	var out resolvConf
	lines := bufio.NewScanner(bytes.NewReader(data))
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) < 2 || f[0][0] == '#' || f[0][0] == ';' {
			continue
		}
		switch f[0] {
		case "nameserver":
			a, err := netip.ParseAddr(f[1])
			if err != nil || len(out.servers) == maxResolvers {
				continue
			}
			a = a.Unmap()
			if !a.IsUnspecified() && !a.IsMulticast() && !slices.Contains(out.servers, a) {
				out.servers = append(out.servers, a)
			}
		case "domain", "search": // the last one counts
			out.search = nil
			length := 0
			for _, d := range f[1:] {
				d = strings.TrimSuffix(d, ".")
				if isDomain(d) && length+len(d) < maxSearch {
					out.search, length = append(out.search, d), length+len(d)
				}
			}
		}
	}
	if len(out.servers) == 0 {
		out.servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}
	return out
}

// isDomain reports whether s can be written into a resolv.conf as a domain.
func isDomain(s string) bool {
	const longest = 253
	return s != "" && len(s) <= longest && !strings.ContainsFunc(s, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '-' || r == '_' || r == '.')
	})
}
