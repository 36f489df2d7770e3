package hostfacts

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

// Predictable lists the chains, as "ip nat POSTROUTING", with rules that masquerade without choosing ports at random. Two connections
// to one server at the same time may then get the same port, and one of them loses its first packet. It does not see the rules of
// iptables-legacy.
func Predictable() []string {
	conn, chains, err := nft.ListChains()
	if err != nil {
		return nil
	}
	defer conn.Close()
	var out []string
	for _, c := range chains {
		// overlayd's own table chooses random or published ports, and may have thousands of chains.
		if c.Type != nftables.ChainTypeNAT && c.Hooknum != nil || c.Table.Name == ruleset.TableName {
			continue
		}
		rules, _ := conn.GetRules(c.Table, c) // a chain that is gone has none
		if slices.ContainsFunc(rules, func(r *nftables.Rule) bool { return slices.ContainsFunc(r.Exprs, isPredictable) }) {
			out = append(out, nft.FamilyName(c.Table.Family)+" "+c.Table.Name+" "+c.Name)
		}
	}
	return out
}

func isPredictable(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Masq:
		return !e.Random && !e.FullyRandom
	case *expr.Target: // of iptables
		if e.Name != "MASQUERADE" {
			return false
		}
		const random = uint(xt.NatRangeProtoRandomAll)
		switch i := e.Info.(type) {
		case *xt.NatIPv4MultiRangeCompat:
			return !slices.ContainsFunc(*i, func(r xt.NatIPv4Range) bool { return r.Flags&random != 0 })
		case *xt.Unknown: // of IPv6: it begins with the flags
			return len(*i) >= 4 && uint(binary.NativeEndian.Uint32(*i))&random == 0
		}
	}
	return false
}
