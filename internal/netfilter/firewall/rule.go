package firewall

import (
	"fmt"
	"slices"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
	"github.com/overlayd/overlayd/internal/text/printable"
)

// Rule identifies a rule, or the policy of a base chain.
type Rule struct {
	Base    *Chain // from which it was reached
	Chain   string
	Number  int // in its chain, from 1; 0 = the policy
	Comment string
	Counter string // the named counter that it increments
	Random  bool   // it matches by chance or by rate
	Sized   bool   // it matches by the length of the packet
	// Selective says that it, or a jump that leads to it, matches an address, a set or a port. A default deny does not.
	Selective bool
}

// String returns a phrase such as "rule 2 of chain INPUT (iptables, table filter)".
func (r Rule) String() string {
	if r.Base == nil {
		return "no rule"
	}
	t, which := r.Base.Table, "the policy"
	if r.Number > 0 {
		which = fmt.Sprint("rule ", r.Number)
	}
	if tool := r.Base.Iptables(); tool != "" {
		return fmt.Sprintf("%s of chain %s (%s, table %s)", which, r.Chain, tool, t.Name)
	}
	return fmt.Sprintf("%s of chain %s (nftables, table %s %s)", which, r.Chain, nft.FamilyName(t.Family), t.Name)
}

// Iptables returns the command that manages the chain, or "" if that is nft.
func (c *Chain) Iptables() string {
	name := map[nftables.TableFamily]string{nftables.TableFamilyIPv4: "iptables", nftables.TableFamilyIPv6: "ip6tables"}[c.Table.Family]
	if _, known := priorities[c.Table.Name]; !known || !slices.Contains(builtin, c.Name) {
		return ""
	}
	if c.Table.suffix {
		return name + "-legacy"
	}
	return name
}

// identifier matches the names that the syntax of nft can express. The kernel allows any bytes.
var identifier = lazyregexp.MustCompile(`^[A-Za-z_.][A-Za-z0-9/_.-]*$`)

// Nft returns the family, the table and the chain in the syntax of nft, or "" if a name would be read as syntax.
func (c *Chain) Nft() string {
	if !identifier.MatchString(c.Table.Name) || !identifier.MatchString(c.Name) {
		return ""
	}
	return nft.FamilyName(c.Table.Family) + " " + c.Table.Name + " " + c.Name
}

// List returns the command that shows the rule.
func (r Rule) List() string {
	if tool := r.Base.Iptables(); tool != "" {
		return fmt.Sprintf("%s -t %s -S %s", tool, r.Base.Table.Name, printable.Shell(r.Chain))
	}
	if chain := (&Chain{Table: r.Base.Table, Name: r.Chain}).Nft(); chain != "" {
		return "nft -a list chain " + chain
	}
	return "nft -a list ruleset"
}
