package fix

import (
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overlayd/overlayd/internal/netfilter/firewall"
	"github.com/overlayd/overlayd/internal/text/lazyregexp"
)

// Iptables returns the arguments of the rule without a target. A rule from Each is written as `iptables -S` lists it.
func (r Rule) Iptables() (words []string) {
	add := func(option, value string) {
		if value != "" {
			words = append(words, option, value)
		}
	}
	prefixes := func(all []netip.Prefix) string {
		if len(all) == 1 {
			return all[0].Masked().String()
		}
		return list(all)
	}
	add("-s", prefixes(r.Src))
	add("-d", prefixes(r.Dst))
	add("-i", plus(r.In))
	add("-o", plus(r.Out))
	add("-p", r.Protocol)
	if r.Port != 0 {
		words = append(words, "--dport", r.port())
	}
	if r.State != "" {
		words = append(words, "-m", "conntrack", "--ctstate", string(r.State))
	}
	return words
}

// Saved is one table in the file from which a host loads its iptables rules at boot.
type Saved struct {
	Path  string // "" = there is no such file, or it lacks the table
	Table string
	Lines []string
}

// These are the files of Debian's iptables-persistent, Red Hat's iptables-services, Arch and Alpine, for IPv4 and for IPv6.
var (
	savedFiles4 = []string{"/etc/iptables/rules.v4", "/etc/sysconfig/iptables", "/etc/iptables/iptables.rules", "/etc/iptables/rules-save"}
	savedFiles6 = []string{
		"/etc/iptables/rules.v6", "/etc/sysconfig/ip6tables", "/etc/iptables/ip6tables.rules", "/etc/iptables/rules6-save",
	}
)

// ReadSaved returns the table from the first known file that has it.
func ReadSaved(root fs.FS, table string, six bool) Saved {
	paths := savedFiles4
	if six {
		paths = savedFiles6
	}
	for _, path := range paths {
		_, rest, found := strings.Cut("\n"+read(root, path), "\n*"+table+"\n")
		if body, _, complete := strings.Cut("\n"+rest, "\nCOMMIT"); found && complete {
			return Saved{path, table, strings.Split(body, "\n")[1:]}
		}
	}
	return Saved{}
}

// Has reports whether a line begins with prefix.
func (s Saved) Has(prefix string) bool {
	return slices.ContainsFunc(s.Lines, func(line string) bool { return strings.HasPrefix(line, prefix) })
}

// sedText matches text that means itself in the replacement of a sed command, and in a file of iptables-restore.
var sedText = lazyregexp.MustCompile(`^[\w ,.:/@+!-]+$`)

// insert returns the command that adds a line before the first line of the table that begins with anchor. Saving the running
// rules instead would also save those of Docker and every temporary one.
func (s Saved) insert(line, anchor string) string {
	return command("sed", "-i", fmt.Sprintf(`/^\*%s/,/^%s/s|^%[2]s|%s\n&|`, s.Table, anchor, line), s.Path)
}

// Keep returns the fix that loads a rule at boot. line is the command of iptables without the program and the table, such as
// "-I FORWARD -j ACCEPT".
func (s Saved) Keep(line string) Fix {
	if s.Path == "" || !sedText.MatchString(line) {
		return Fix{Notes: []string{"add the rules to whatever loads this host's firewall at boot"}}
	}
	return Fix{Commands: []string{s.insert(line, "COMMIT")}}
}

func (b Blocker) iptables(root fs.FS, rules []Rule) Fix {
	tool, where := []string{b.Iptables}, []string{"-A", b.Chain}
	if b.Table != "filter" {
		tool = append(tool, "-t", b.Table)
	}
	if b.Number > 0 {
		where = []string{"-I", b.Chain, strconv.Itoa(b.Number)}
	}
	saved := ReadSaved(root, b.Table, b.Family == "ip6")
	var now, later Fix
	for _, r := range rules {
		words := append(r.Iptables(), "-j", "ACCEPT")
		now.Commands = append(now.Commands, command(slices.Concat(tool, where, words)...))
		later = later.And(b.keep(saved, strings.Join(words, " ")))
	}
	return now.And(later)
}

// keep returns the fix that adds a rule to the saved ones. Their numbers differ from those in the kernel, where Docker has
// inserted its own.
func (b Blocker) keep(saved Saved, rule string) Fix {
	appended := "-A " + b.Chain + " " + rule
	switch {
	case strings.HasPrefix(b.Chain, "ufw"):
		return Fix{Notes: []string{"add the rules to /etc/ufw/before.rules or before6.rules too, ahead of the rule that drops"}}
	case !saved.Has(":"+b.Chain+" ") || !sedText.MatchString(appended):
		return Saved{}.Keep("")
	}
	for _, target := range []string{"DROP", "REJECT"} {
		if last := "-A " + b.Chain + " -j " + target; saved.Has(last) && (b.Hook == firewall.Forward || saved.dropsOnlyAt(b.Chain, last)) {
			return Fix{Commands: []string{saved.insert(appended, last)}}
		}
	}
	switch {
	case b.Number == 0:
		return saved.Keep(appended)
	case b.Hook != firewall.Forward: // the rule names the peers and the port, so it may come first
		return saved.Keep("-I " + b.Chain + " " + rule)
	}
	return Fix{Notes: []string{"add the rules to " + saved.Path + " too, ahead of the rule that drops"}}
}

// dropsOnlyAt reports whether the chain has no other rule that drops than the one that begins with last.
func (s Saved) dropsOnlyAt(chain, last string) bool {
	return !slices.ContainsFunc(s.Lines, func(line string) bool {
		drops := strings.Contains(line, "-j DROP") || strings.Contains(line, "-j REJECT")
		return drops && strings.HasPrefix(line, "-A "+chain+" ") && !strings.HasPrefix(line, last)
	})
}
