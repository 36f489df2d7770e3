package fix

import (
	"io/fs"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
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
	program := "iptables"
	if e.Six {
		program = "ip6tables"
	}
	return command(slices.Concat([]string{program, "-t", e.Table, "-I", e.Chain}, e.Args)...)
}

// Keep returns the fix that adds the rule at boot and at a firewall reload.
func (e Extra) Keep(root fs.FS, m Manager) Fix {
	line := "-I " + e.Chain + " " + strings.Join(e.Args, " ")
	switch {
	case m == Firewalld:
		family := "ipv4"
		if e.Six {
			family = "ipv6"
		}
		args := slices.Concat([]string{"--direct", "--add-rule", family, e.Table, e.Chain, "0"}, e.Args)
		return Fix{Commands: []string{permanent(args...)}}
	case m == Ufw && sedText.MatchString(line):
		file := "/etc/ufw/before.rules"
		if e.Six {
			file = "/etc/ufw/before6.rules"
		}
		return Fix{Commands: []string{command("sed", "-i", `$a *`+e.Table+`\n`+line+`\nCOMMIT`, file)}}
	}
	return ReadSaved(root, e.Table, e.Six).Keep(line)
}
