package fix

import (
	"cmp"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
)

// UfwActive reports whether ufw manages the table with these chains. Most of its other chains stay after `ufw disable`.
func UfwActive(chains []string) bool {
	return slices.Contains(chains, "ufw-user-input") || slices.Contains(chains, "ufw6-user-input")
}

// ufw stores each rule as it adds it. A rule without addresses is for both families.
func (b Blocker) ufw(rules []Rule) (f Fix) {
	for _, r := range Each(rules) {
		// ufw accepts replies, and cannot match DNAT. A rule for traffic to the containers opens the published ports.
		if r.State != "" && (r.State == Replies || r.Out == "" || len(r.Dst) > 0) {
			continue
		}
		f = f.And(Fix{Commands: []string{b.ufwAllow(r)}})
	}
	return f
}

// ufwAllow returns the ufw command that adds one accepting rule.
func (b Blocker) ufwAllow(r Rule) string {
	words := []string{"ufw"}
	if b.Hook == firewall.Forward {
		words = append(words, "route")
	}
	if strings.Contains(b.Chain, "-user-") { // ahead of the operator's deny
		words = append(words, "prepend")
	}
	words = append(words, "allow")
	if r.In != "" {
		words = append(words, "in", "on", plus(r.In))
	}
	if r.Out != "" {
		words = append(words, "out", "on", plus(r.Out))
	} else if b.Hook == firewall.Output {
		words = append(words, "out")
	}
	if r.Protocol != "" {
		words = append(words, "proto", r.Protocol)
	}
	if len(r.Src)+len(r.Dst) > 0 || r.Port != 0 {
		words = append(words, "from", cmp.Or(list(r.Src), "any"), "to", cmp.Or(list(r.Dst), "any"))
	}
	if r.Port != 0 {
		words = append(words, "port", r.port())
	}
	return command(words...)
}
