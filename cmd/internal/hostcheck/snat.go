package hostcheck

import (
	"cmp"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/firewall"
	"github.com/overlayd/overlayd/internal/printable"
	"github.com/overlayd/overlayd/vtep/link"
)

// randomPorts returns the remedy for the rules that masquerade containers without random ports, or "" if there are none. It
// inserts a copy in front of each rule. The rule stays, so Docker and Flannel still find it.
func randomPorts(rules *firewall.Ruleset) string {
	uplink, _ := link.Uplink()
	var found []firewall.Rule
	for _, s := range sites() {
		if r := rules.Through(s.egress(cmp.Or(uplink, "*")), firewall.Postrouting); r.SNAT != nil && !r.RandomPorts && !slices.Contains(found, *r.SNAT) {
			found = append(found, *r.SNAT)
		}
	}
	slices.SortFunc(found, func(a, b firewall.Rule) int { return b.Number - a.Number }) // an insertion renumbers the rules behind it
	var commands, advice []string
	for _, r := range found {
		if command := randomCopy(r); command != "" {
			commands = append(commands, command)
		} else {
			advice = append(advice, fmt.Sprintf("add fully-random (--random-fully in iptables) to %v: see `%s`", r, r.List()))
		}
	}
	if len(commands) > 0 {
		advice = slices.Insert(advice, 0, "run `"+strings.Join(commands, "; ")+"`. Existing connections keep their ports. "+
			"Run doctor again after a reboot, a firewall reload, or a restart of Docker or the CNI plugin, which then write their own rules again")
	}
	return strings.Join(advice, "; ")
}

// argument matches a word in the output of iptables -S.
var argument = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)

// randomCopy returns "" unless iptables can print the rule.
func randomCopy(r firewall.Rule) string {
	tool, number := r.Base.Iptables(), strconv.Itoa(r.Number)
	if tool == "" {
		return ""
	}
	line, _ := exec.Command(tool, "-w", "1", "-t", "nat", "-S", r.Chain, number).Output()
	words := argument.FindAllString(string(line), -1)
	if len(words) < 2 || !slices.Contains(words, "MASQUERADE") && !slices.Contains(words, "SNAT") {
		return ""
	}
	out := []string{tool, "-t nat -I", printable.Shell(r.Chain), number}
	for i := 2; i < len(words); i++ {
		switch w := words[i]; {
		case w == "--comment", w == "-m" && i+1 < len(words) && words[i+1] == "comment":
			i++
		case w == "!":
			out = append(out, w)
		default:
			out = append(out, printable.Shell(w))
		}
	}
	return strings.Join(append(out, "--random-fully"), " ")
}
