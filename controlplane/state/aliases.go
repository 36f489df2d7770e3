package state

import (
	"slices"
	"strings"
	"unique"
)

// maxAliases is the maximum number of aliases per endpoint.
const maxAliases = 32

// aliases holds an endpoint's additional names, sorted and comma-separated. Few endpoints have any, and those of one
// service share them, so the string is interned and costs a record one pointer. The zero value means none.
type aliases unique.Handle[string]

func (a aliases) list() []string {
	if a == (aliases{}) {
		return nil
	}
	return strings.Split(unique.Handle[string](a).Value(), ",")
}

// parseAliases validates the DNS aliases of a container. Unlike other names they may contain underscores, as Docker's
// generated names do.
func parseAliases(field string, list []string) (aliases, *refusal) {
	if len(list) == 0 {
		return aliases{}, nil
	}
	if len(list) > maxAliases {
		return aliases{}, invalid(field, "%d names are too many: give at most %d", len(list), maxAliases)
	}
	for i, s := range list {
		if !IsAlias(s) {
			return aliases{}, noAlias(element(field, i), s)
		}
	}
	return aliases(unique.Make(strings.Join(slices.Compact(slices.Sorted(slices.Values(list))), ","))), nil
}

// IsAlias reports whether s can be an alias or the name of a service: a domain name in lower case. Dots need version 4.
func IsAlias(s string) bool {
	const maxDomain = 253 // RFC 1035, section 2.3.4
	malformed := func(label string) bool { return !isLabel(label, nameBytes+"_") }
	return len(s) <= maxDomain && !slices.ContainsFunc(strings.Split(s, "."), malformed)
}

func noAlias(field, s string) *refusal {
	return invalid(field, "%s is not a valid name: use 1 to 63 lower-case letters, digits, hyphens and underscores, with no "+
		"hyphen at either end", show(s))
}

// checkDots refuses aliases with dots in commands before version 4, exactly as nodes of those versions do.
func (c *command) checkDots(field string, list []string) *refusal {
	if c.version >= 4 || len(list) > maxAliases {
		return nil
	}
	if i := slices.IndexFunc(list, func(s string) bool { return !isLabel(s, nameBytes+"_") }); i >= 0 {
		return noAlias(element(field, i), list[i])
	}
	return nil
}
