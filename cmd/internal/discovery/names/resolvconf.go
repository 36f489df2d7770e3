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
			out.addServer(f[1])
		case "domain", "search": // the last one counts
			out.search = searchDomains(f[1:])
		}
	}
	if len(out.servers) == 0 {
		out.servers = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1})}
	}
	return out
}

// addServer adds a resolver, unless its address is unusable or repeated, or the list is full.
func (c *resolvConf) addServer(text string) {
	a, err := netip.ParseAddr(text)
	if err != nil || len(c.servers) == maxResolvers {
		return
	}
	a = a.Unmap()
	if !a.IsUnspecified() && !a.IsMulticast() && !slices.Contains(c.servers, a) {
		c.servers = append(c.servers, a)
	}
}

// searchDomains returns the valid domains that fit into maxSearch.
func searchDomains(words []string) (domains []string) {
	length := 0
	for _, word := range words {
		domain := strings.TrimSuffix(word, ".")
		if isDomain(domain) && length+len(domain) < maxSearch {
			domains = append(domains, domain)
			length += len(domain)
		}
	}
	return domains
}

// isDomain reports whether s can be written into a resolv.conf as a domain.
func isDomain(s string) bool {
	const longest = 253
	return s != "" && len(s) <= longest && !strings.ContainsFunc(s, func(r rune) bool {
		letter := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z'
		digit := '0' <= r && r <= '9'
		return !letter && !digit && !strings.ContainsRune("-_.", r)
	})
}
