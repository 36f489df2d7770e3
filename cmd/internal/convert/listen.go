package convert

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

const (
	// OptionRules is the cluster version that introduced the fields Listen, Affinity and PreferLocal of a service.
	OptionRules = 6
	// PortsClosed, among the draining tasks of a service, closes its ports. It stands for an empty Listen below OptionRules.
	PortsClosed = "ports-closed"

	interfacePrefix = "interface:"
	maxListen       = 32 // as the state allows
)

var interfaceName = lazyregexp.MustCompile(`^[A-Za-z0-9_.-]{1,15}$`)

// ListenOf returns where the ports of a service answer, or nil if they answer everywhere. s may be nil.
func ListenOf(s *statev1.Service) *statev1.Listen {
	if slices.Contains(s.GetDraining(), PortsClosed) {
		return new(statev1.Listen)
	}
	return s.GetListen()
}

// ParseListen reads a list of addresses, prefixes and interfaces. With an error it returns an empty Listen, which closes the ports.
func ParseListen(text string) (*statev1.Listen, error) {
	entries := strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	if len(entries) == 0 || len(entries) > maxListen {
		return new(statev1.Listen), fmt.Errorf("it has %d entries: give 1 to %d addresses, prefixes or interfaces", len(entries), maxListen)
	}
	out := new(statev1.Listen)
	for _, entry := range entries {
		name, isInterface := strings.CutPrefix(entry, interfacePrefix)
		if isInterface && interfaceName.MatchString(name) {
			out.Interfaces = append(out.Interfaces, name)
			continue
		}
		p, err := listenPrefix(entry)
		if err != nil {
			return new(statev1.Listen), err
		}
		out.Prefixes = append(out.Prefixes, p.String())
	}
	return out, nil
}

func listenPrefix(text string) (netip.Prefix, error) {
	p, _ := netip.ParsePrefix(text) // an error leaves it invalid
	if a, err := netip.ParseAddr(text); err == nil && a.Zone() == "" {
		p = netip.PrefixFrom(a, a.BitLen())
	}
	switch {
	case !p.IsValid(), p.Addr().Is4In6():
		return p, fmt.Errorf("%.80q is not an address, a prefix or an interface: write it as 127.0.0.1, 10.0.0.0/8 or interface:eth1", text)
	case p != p.Masked():
		return p, fmt.Errorf("%v has host bits: write %v or %v", p, p.Addr(), p.Masked())
	case p.IsSingleIP() && p.Addr().IsUnspecified():
		return p, fmt.Errorf("no node has the address %v: write %[1]v/0 for all addresses of that family", p.Addr())
	}
	return p, nil
}

// ListenText is the inverse of ParseListen. It returns "none" for closed ports.
func ListenText(l *statev1.Listen) string {
	var entries []string
	for _, p := range Prefixes(l.Prefixes) {
		if p.IsSingleIP() {
			entries = append(entries, p.Addr().String())
		} else {
			entries = append(entries, p.String())
		}
	}
	for _, name := range l.Interfaces {
		entries = append(entries, interfacePrefix+name)
	}
	return cmp.Or(strings.Join(entries, ","), "none")
}
