package api

import (
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

const (
	maxName      = 63   // bytes in a name; the label limit of RFC 1123
	maxToken     = 256  // bytes in a join token; real ones have about 100
	maxHost      = 253  // bytes of a host name, RFC 1035 section 2.3.4
	maxInterface = 15   // bytes in an interface name, IFNAMSIZ without its NUL
	maxFile      = 255  // bytes in a file name, NAME_MAX
	maxPath      = 4095 // bytes of a path, PATH_MAX without its NUL

	maxMTU = 65485 // largest IP packet minus the overhead of VXLAN over IPv4
)

var (
	namePattern = lazyregexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	idPattern   = lazyregexp.MustCompile(`^[0-9a-f]{16}$`)
	hostPattern = lazyregexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9_-]*[A-Za-z0-9])?(\.[A-Za-z0-9]([A-Za-z0-9_-]*[A-Za-z0-9])?)*\.?$`)
	filePattern = lazyregexp.MustCompile(`^[A-Za-z0-9._@:+][A-Za-z0-9._@:+-]*$`)
	pathPattern = lazyregexp.MustCompile(`^/[A-Za-z0-9._@:+/-]+$`)
	linkPattern = lazyregexp.MustCompile(`^[A-Za-z0-9._][A-Za-z0-9._-]*$`)
	tokenStart  = "OVLTKN-1-"
	tokenRest   = lazyregexp.MustCompile(`^[A-Za-z0-9_-]+$`)
)

// show quotes and truncates a value for an error message.
func show(s string) string { return printable.Quote(s) }

func isID(s string) bool { return idPattern.MatchString(s) }

// checkName validates the optional name of a new object.
func checkName(field, s string) error {
	if s == "" {
		return nil
	}
	if len(s) > maxName || !namePattern.MatchString(s) {
		return invalid(field, "%s is not a valid name; use 1 to %d lower-case letters, digits and hyphens, with no hyphen at "+
			"either end%s", show(s), maxName, suggestName(s))
	}
	if isID(s) {
		return invalid(field, "%s has the form of an ID; choose a name that cannot be mistaken for one", show(s))
	}
	return nil
}

// suggestName returns an error suffix that suggests a valid name similar to s, or "".
func suggestName(s string) string {
	words := strings.FieldsFunc(strings.ToLower(s), func(r rune) bool { return strings.ContainsRune("-_. ", r) })
	if name := strings.Join(words, "-"); namePattern.MatchString(name) && !isID(name) {
		return ", such as " + name
	}
	return ""
}

// checkRef validates the name or ID of an existing object.
func checkRef(field, s string) error {
	if s == "" {
		return invalid(field, "it is missing; give a name or an ID")
	}
	if len(s) > maxName || !namePattern.MatchString(s) {
		return invalid(field, "%s is neither a name nor an ID; list them to find the right one", show(s))
	}
	return nil
}

var dockerName = lazyregexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}$`)

// checkDockerRef is checkRef for a network or an endpoint, which may also be given by its name in Docker.
func checkDockerRef(field, s string) error {
	if dockerName.MatchString(s) {
		return nil
	}
	return checkRef(field, s)
}

// checkWord checks that s is empty or one of words.
func checkWord(field, s string, words ...string) error {
	if s == "" || slices.Contains(words, s) {
		return nil
	}
	return invalid(field, "%s is not known; choose %s", show(s), strings.Join(words, " or "))
}

func atMost(field string, n, most int) error {
	if n > most {
		return invalid(field, "%d elements are too many; give at most %d", n, most)
	}
	return nil
}

func notTwice(field string, before []string, s string) error {
	if slices.Contains(before, s) {
		return invalid(field, "%s is listed twice; give it once", s)
	}
	return nil
}

// checkToken validates the syntax of a join token. Errors never quote the token.
func checkToken(field, s string) error {
	const copyIt = "; copy all of what `overlayctl token show` prints on a manager"
	switch {
	case s == "":
		return invalid(field, "it is missing; give what `overlayctl token show` prints on a manager")
	case len(s) > maxToken:
		return invalid(field, "%d bytes are too many for a token"+copyIt, len(s))
	case !strings.HasPrefix(s, tokenStart):
		return invalid(field, "a token begins with %s"+copyIt, tokenStart)
	case !tokenRest.MatchString(s[len(tokenStart):]):
		return invalid(field, "it is cut short, or has characters that no token has"+copyIt)
	}
	return nil
}

// checkRemotes validates the manager addresses of a join.
func checkRemotes(field string, list []string) error {
	if len(list) == 0 {
		return invalid(field, "it is missing; give the address of a manager, as in 192.0.2.1:7789")
	}
	if err := atMost(field, len(list), maxRemotes); err != nil {
		return err
	}
	for i, s := range list {
		one := element(field, i)
		if err := checkRemote(one, s); err != nil {
			return err
		}
		if err := notTwice(one, list[:i], s); err != nil {
			return err
		}
	}
	return nil
}

// checkRemote validates an IP address or a host name, with an optional port.
func checkRemote(field, s string) error {
	host, port, err := net.SplitHostPort(s)
	if bare := strings.TrimSuffix(strings.TrimPrefix(s, "["), "]"); err != nil && (hostPattern.MatchString(bare) || isAddr(bare)) {
		host, port, err = bare, "7789", nil // default control port
	}
	if err != nil || len(s) > maxHost+len(":65535") {
		return invalid(field, "%s is not host:port; write it as in 192.0.2.1:7789 or [2001:db8::1]:7789", show(s))
	}
	// ParseUint rejects a sign.
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return invalid(field, "%s has no port from 1 to 65535; write it as in 192.0.2.1:7789", show(s))
	}
	if a, err := netip.ParseAddr(host); err == nil {
		if a.IsUnspecified() || a.IsMulticast() {
			return invalid(field, "%v is not the address of a host; give a manager's address", a)
		}
		return nil
	}
	if len(host) > maxHost || !hostPattern.MatchString(host) {
		return invalid(field, "%s has neither an IP address nor a host name before its port; write it as in 192.0.2.1:7789", show(s))
	}
	return nil
}

func isAddr(s string) bool {
	_, err := netip.ParseAddr(s)
	return err == nil
}

// checkAddress parses a unicast address that is not link-local.
func checkAddress(field, s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	switch {
	case s == "":
		return a, invalid(field, "it is empty; give an IP address, or leave the element out")
	case err != nil:
		return a, invalid(field, "%s is not an IP address; write it as in 192.0.2.1 or 2001:db8::1, without prefix length or port", show(s))
	case a.Zone() != "":
		return a, invalid(field, "%s has a zone, which is valid on one host only; give an address without one", show(s))
	case a.Is4In6():
		return a, invalid(field, "%s is an IPv4-mapped IPv6 address; write %v", show(s), a.Unmap())
	case a.IsUnspecified(), a.IsMulticast(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return a, invalid(field, "%v is not the address of one interface; give a unicast address", a)
	case a.IsLinkLocalUnicast():
		return a, invalid(field, "%v is link-local, which is valid on one link only; give another address", a)
	}
	return a, nil
}

// notUnicast lists the blocks that a subnet must not overlap (RFC 6890).
var notUnicast = []netip.Prefix{
	netip.MustParsePrefix("0.0.0.0/8"), netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("169.254.0.0/16"),
	netip.MustParsePrefix("224.0.0.0/3"),
	netip.MustParsePrefix("::/8"), netip.MustParsePrefix("fe80::/10"), netip.MustParsePrefix("ff00::/8"),
}

// checkSubnets parses a list of prefixes and canonicalizes it in place.
func checkSubnets(field string, list []string) ([]netip.Prefix, error) {
	if err := atMost(field, len(list), maxIPs); err != nil {
		return nil, err
	}
	var out []netip.Prefix
	for i, s := range list {
		one := element(field, i)
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, invalid(one, "%s is not a prefix; write it as in 10.42.0.0/24 or 2001:db8:42::/64", show(s))
		}
		if p.Addr().Is4In6() {
			return nil, invalid(one, "%s is an IPv4-mapped IPv6 prefix; write it as in 10.42.0.0/24", show(s))
		}
		if p != p.Masked() {
			return nil, invalid(one, "%v has host bits set; write %v", p, p.Masked())
		}
		if p.Addr().BitLen()-p.Bits() < 2 {
			return nil, invalid(one, "%v has no room for two hosts; choose at most /%d", p, p.Addr().BitLen()-2)
		}
		if err := checkUnicast(one, p); err != nil {
			return nil, err
		}
		for _, q := range out {
			if q.Addr().Is4() == p.Addr().Is4() {
				return nil, invalid(one, "%v is the second prefix of its family, after %v; give at most one of IPv4 and one of IPv6", p, q)
			}
		}
		out = append(out, p)
		list[i] = p.String()
	}
	return out, nil
}

// checkUnicast refuses a prefix that overlaps a reserved range.
func checkUnicast(field string, p netip.Prefix) error {
	for _, bad := range notUnicast {
		if p.Overlaps(bad) {
			return invalid(field, "%v overlaps the reserved range %v; choose another one", p, bad)
		}
	}
	return nil
}

// checkGateways returns one gateway per subnet, with "" for none. It returns nil for an empty list.
func checkGateways(field string, list []string, subnets []netip.Prefix) ([]string, error) {
	if err := atMost(field, len(list), maxIPs); err != nil || len(list) == 0 {
		return nil, err
	}
	if len(subnets) == 0 {
		return nil, invalid(field, "a gateway needs a subnet; give subnets too")
	}
	out := make([]string, len(subnets))
	for i, s := range list {
		one := element(field, i)
		a, err := checkAddress(one, s)
		if err != nil {
			return nil, err
		}
		at := slices.IndexFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
		switch {
		case at < 0:
			return nil, invalid(one, "%v is in none of the subnets; choose an address of %v", a, subnets[min(i, len(subnets)-1)])
		case out[at] != "":
			return nil, invalid(one, "%v is the second gateway in %v, after %s; give one", a, subnets[at], out[at])
		case a == subnets[at].Addr() || a.Is4() && !subnets[at].Contains(a.Next()):
			return nil, invalid(one, "%v is the network or broadcast address of %v; choose a host address", a, subnets[at])
		}
		out[at] = a.String()
	}
	return out, nil
}

// checkMACs validates a list of MAC addresses and canonicalizes it in place.
func checkMACs(field string, list []string) (err error) {
	if err := atMost(field, len(list), maxAllowed); err != nil {
		return err
	}
	for i, s := range list {
		one := element(field, i)
		if s == "" {
			return invalid(one, "it is empty; give a MAC address, or leave the element out")
		}
		list[i], err = checkMAC(one, s)
		if err != nil {
			return err
		}
		if err := notTwice(one, list[:i], list[i]); err != nil {
			return err
		}
	}
	return nil
}

// checkAllowed checks addresses and prefixes that an endpoint may use, and writes all of them back as prefixes.
func checkAllowed(field string, list []string) error {
	if err := atMost(field, len(list), maxAllowed); err != nil {
		return err
	}
	for i, s := range list {
		one := element(field, i)
		p, err := netip.ParsePrefix(s)
		if !strings.Contains(s, "/") {
			var a netip.Addr
			a, err = checkAddress(one, s)
			if err != nil {
				return err
			}
			p = netip.PrefixFrom(a, a.BitLen())
		}
		if err != nil || p.Addr().Is4In6() {
			return invalid(one, "%s is neither an address nor a prefix; write it as in 10.42.0.200 or 10.42.0.192/28", show(s))
		}
		if p != p.Masked() {
			return invalid(one, "%v has host bits set; write %v", p, p.Masked())
		}
		if err := checkUnicast(one, p); err != nil {
			return err
		}
		list[i] = p.String()
		if err := notTwice(one, list[:i], list[i]); err != nil {
			return err
		}
	}
	return nil
}

func checkFloodRate(n uint32) error {
	if n > maxFloodRate {
		return invalid("flood_rate",
			"%d is out of range; choose from 1 to %d frames a second, or 0 for each host's own setting", n, maxFloodRate)
	}
	return nil
}

func checkVNI(field string, n uint32) error {
	if n == 0 {
		return nil
	}
	if _, err := addr.NewVNI(uint64(n)); err != nil {
		return invalid(field, "%w, or leave it out to have one chosen", err)
	}
	return nil
}

func checkMTU(field string, n uint32, subnets []netip.Prefix) error {
	if n == 0 {
		return nil
	}
	if n < uint32(mtu.MinIPv4) || n > maxMTU {
		return invalid(field,
			"%d is out of range; choose from %d to %d, or leave it out to have it derived from the underlay", n, mtu.MinIPv4, maxMTU)
	}
	for _, p := range subnets {
		if p.Addr().Is6() && n < uint32(mtu.MinIPv6) {
			return invalid(field, "%d is too small for IPv6; choose at least %d", n, mtu.MinIPv6)
		}
	}
	return nil
}

// checkMSS validates a configured MSS. It must fit the configured MTU, if there is one.
func checkMSS(field string, n, fixedMTU uint32) error {
	if n == 0 {
		return nil
	}
	if err := mtu.CheckMSS(int64(n), mtu.OverlayMTU(fixedMTU)); err != nil {
		return invalid(field, "%w", err)
	}
	return nil
}

// checkMAC returns a MAC address in its canonical form; empty stays empty.
func checkMAC(field, s string) (string, error) {
	if s == "" {
		return "", nil
	}
	m, err := addr.ParseMAC(s)
	switch {
	case err != nil:
		return "", invalid(field, "%s is not a MAC address; write six bytes as in 02:42:0a:2a:00:0a", show(s))
	case m.IsZero() || m.IsMulticast():
		return "", invalid(field,
			"%v is not the address of one interface; choose one whose first byte is even, such as 02:42:0a:2a:00:0a", m)
	}
	return m.String(), nil
}

// checkNetNS validates a network namespace reference: a name in /run/netns or an absolute path.
func checkNetNS(field, s string) error {
	const forms = "give a name of /run/netns, such as c1, or an absolute path, such as /proc/4711/ns/net"
	switch {
	case s == "":
		return invalid(field, "it is missing; "+forms)
	case s[0] == '/':
		if len(s) > maxPath || !pathPattern.MatchString(s) || path.Clean(s) != s {
			return invalid(field, "%s is not a plain absolute path; "+forms, show(s))
		}
	case len(s) > maxFile, !filePattern.MatchString(s), s == ".", s == "..":
		return invalid(field, "%s names no network namespace; "+forms, show(s))
	}
	return nil
}

// checkInterface validates the name of a new interface. An empty name lets the daemon choose.
func checkInterface(field, s string) error {
	switch {
	case s == "":
		return nil
	case len(s) > maxInterface, !linkPattern.MatchString(s), s == ".", s == "..":
		return invalid(field,
			"%s cannot be the name of an interface; use 1 to %d letters, digits, dots, hyphens and underscores, with no hyphen first",
			show(s), maxInterface)
	case s == "lo", s == "all", s == "default":
		return invalid(field, "the kernel reserves %s; choose another name, such as eth0", show(s))
	}
	return nil
}
