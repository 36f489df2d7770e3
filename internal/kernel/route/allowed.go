package route

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"
)

// Words that stand alone in a list of allowed interfaces and prefixes.
const (
	AllowAny  = "any"  // no restriction
	AllowAuto = "auto" // the same as an empty list
)

const (
	maxAllowed = 32
	maxName    = 15 // IFNAMSIZ without the terminator
)

// Allowed is the operator's list of underlay interfaces and prefixes. The zero value means that there is no list.
type Allowed struct {
	Any        bool           `json:"any,omitempty"`
	Interfaces []string       `json:"interfaces,omitempty"`
	Prefixes   []netip.Prefix `json:"prefixes,omitempty"`
}

// IsZero reports whether there is no list.
func (a Allowed) IsZero() bool { return !a.Any && len(a.Interfaces)+len(a.Prefixes) == 0 }

// Contains reports whether an address is in one of the prefixes.
func (a Allowed) Contains(x netip.Addr) bool {
	return slices.ContainsFunc(a.Prefixes, func(p netip.Prefix) bool { return p.Contains(x) })
}

// Words returns the list in the form that ParseAllowed reads.
func (a Allowed) Words() []string {
	if a.Any {
		return []string{AllowAny}
	}
	words := slices.Clone(a.Interfaces)
	for _, p := range a.Prefixes {
		words = append(words, p.String())
	}
	return words
}

// ParseAllowed reads up to 32 interface names and prefixes, or AllowAny or AllowAuto alone.
func ParseAllowed(words []string) (a Allowed, err error) {
	if len(words) > maxAllowed {
		return a, fmt.Errorf("%d entries are too many; give at most %d", len(words), maxAllowed)
	}
	for i, w := range words {
		_, notAddress := netip.ParseAddr(w)
		switch p, notPrefix := netip.ParsePrefix(w); {
		case slices.Contains(words[:i], w):
			err = fmt.Errorf("%+q is listed twice; give it once", w)
		case (w == AllowAny || w == AllowAuto) && len(words) > 1:
			err = fmt.Errorf("%s cannot be combined with other entries; give it alone", w)
		case w == AllowAny || w == AllowAuto:
			a.Any = w == AllowAny
		case notAddress == nil:
			err = fmt.Errorf("%+.45q is an address; give a prefix that contains the addresses of all nodes, or an interface", w)
		case notPrefix == nil && p.Addr().Is4In6():
			err = fmt.Errorf("%v is an IPv4 prefix in IPv6 form; write it in IPv4 form", p)
		case notPrefix == nil && p != p.Masked():
			err = fmt.Errorf("%v has host bits set; write %v", p, p.Masked())
		case notPrefix == nil:
			a.Prefixes = append(a.Prefixes, p)
		case !isInterfaceName(w):
			err = fmt.Errorf("%+.32q is neither a prefix nor an interface name; "+
				"give a prefix such as 198.51.100.0/24, a name that `ip link` shows, or %s", w, AllowAny)
		default:
			a.Interfaces = append(a.Interfaces, w)
		}
		if err != nil {
			return Allowed{}, err
		}
	}
	return a, nil
}

// isInterfaceName is stricter than the kernel. It rejects wildcards, which would silently match nothing.
func isInterfaceName(s string) bool {
	if s == "" || len(s) > maxName {
		return false
	}
	if s[0] == '-' || s[0] == '.' {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_.+@", r)
	})
}
