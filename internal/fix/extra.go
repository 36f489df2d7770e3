package fix

import (
	"io/fs"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/firewall"
)

// Manager is the program that loads a host's firewall.
type Manager int

// The values of Manager.
const (
	Other Manager = iota
	Ufw
	Firewalld
)

// ManagerOf returns the program that has loaded the rules.
func ManagerOf(rules *firewall.Ruleset) Manager {
	for _, c := range rules.Chains {
		if c.Table.Name == "firewalld" {
			return Firewalld
		} else if c.Name == "INPUT" && UfwActive(c.Table.Chains()) {
			return Ufw
		}
	}
	return Other
}

// Extra is an iptables rule that accepts nothing, such as an MSS clamp. It goes to the top of a built-in chain.
type Extra struct {
	Six          bool
	Table, Chain string
	Args         []string
}

// Command returns the command that adds the rule now.
func (e Extra) Command() string {
	return command(slices.Concat([]string{map[bool]string{false: "iptables", true: "ip6tables"}[e.Six], "-t", e.Table, "-I", e.Chain}, e.Args)...)
}

// Keep returns the fix that adds the rule at boot and at a firewall reload.
func (e Extra) Keep(root fs.FS, m Manager) Fix {
	line := "-I " + e.Chain + " " + strings.Join(e.Args, " ")
	switch {
	case m == Firewalld:
		family := map[bool]string{false: "ipv4", true: "ipv6"}[e.Six]
		return Fix{Commands: []string{permanent(slices.Concat([]string{"--direct", "--add-rule", family, e.Table, e.Chain, "0"}, e.Args)...)}}
	case m == Ufw && sedText.MatchString(line):
		file := map[bool]string{false: "/etc/ufw/before.rules", true: "/etc/ufw/before6.rules"}[e.Six]
		return Fix{Commands: []string{command("sed", "-i", `$a *`+e.Table+`\n`+line+`\nCOMMIT`, file)}}
	}
	return ReadSaved(root, e.Table, e.Six).Keep(line)
}
