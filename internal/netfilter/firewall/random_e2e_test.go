//go:build e2e

package firewall

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// vocabulary is what random rules are made of, in the syntax of one tool. IP stands for ip or ip6, NET for the addresses without
// their last digit, L4 for the first word behind the IP header, and NEXT for a chain.
type vocabulary struct {
	// matches read the packet, and readers what the writers have attached to it.
	matches, readers, writers, verdicts []string
}

func nftVocabulary() vocabulary {
	return vocabulary{
		matches: []string{
			"udp dport 4789", "udp dport != 4789", "udp dport { 53, 4000-4788 }", "udp sport 50000", "udp sport != 50000", "udp sport >= 49152",
			"udp sport < 1024", "udp sport 1000-50000", "udp sport != { 999, 50001 }", "th dport 53", "meta l4proto != 17",
			"IP saddr NET2", "IP daddr != NET3", "IP saddr NET2-NET9", "IP daddr { NET1, NET3 }", "IP saddr . udp dport { NET2 . 4789, NET1 . 53 }",
			"IP saddr @addresses", "IP daddr != @addresses", "IP saddr @timed", "udp sport . udp dport @ranges", "udp sport != @empty",
			"iifname eth0", "iifname != eth*", "oifname { eth0, eth1 }", "iif lo", "oif != eth0", "iiftype ether", "meta nfproto != ipv6",
			"meta pkttype host", "meta skuid 0", "fib daddr type local", "fib saddr type != local", "meta length > 100", "udp length < 100",
			"@th,96,24 42", "@th,96,24 != { 42, 44 }", "@th,64,8 & 8 == 8", "@ih,32,24 43", "@th,800,8 0", "numgen random mod 2 0",
			"numgen inc mod 1 0", "limit rate 3/hour burst 3 packets", "jhash udp sport mod 2 0",
		},
		readers: []string{
			"meta mark 1", "meta mark != 0", "meta mark & 1 == 0", "meta mark & 2 == 2", "meta mark { 1, 2 }", "meta mark > 1",
			"ct state new", "ct state != new", "ct state untracked", "ct state invalid", "ct state { new, untracked }", "ct state established,related",
			"ct direction original", "ct status & dnat == 0", "ct mark 0",
		},
		writers: []string{
			"meta mark set 1", "meta mark set 0", "meta mark set mark | 2", "meta mark set mark ^ 1", "meta mark set ct mark", "meta mark set meta cgroup",
			"meta mark set @th,800,32", "meta mark set udp sport map { 999 : 1, 50000 : 2 }", "ct mark set 1", "notrack", "notrack", "ct zone set 1",
			"update @timed { IP saddr }", "counter",
		},
		verdicts: []string{
			"accept", "accept", "drop", "drop", "return", "jump NEXT", "jump NEXT", "goto NEXT",
			"udp sport vmap { 999 : drop, 50000 : accept, 50001 : jump NEXT }", "ct state vmap { new : accept, untracked : drop }",
			"meta mark vmap { 0 : return, 1 : goto NEXT }",
		},
	}
}

func iptablesVocabulary() vocabulary {
	return vocabulary{
		// All rules have -p udp.
		matches: []string{
			"-m udp --dport 4789", "-m udp ! --dport 4789", "-m udp --sport 50000", "-m udp ! --sport 1000:50000", "-m multiport --dports 53,4000:4788",
			"-m multiport ! --ports 53,50000", "-s NET2", "! -d NET3", "-m iprange --src-range NET2-NET9", "-m iprange ! --dst-range NET2-NET2",
			"-i eth+", "! -o eth0", "-m addrtype --dst-type LOCAL", "-m addrtype ! --src-type LOCAL", "-m pkttype --pkt-type unicast",
			"-m length --length 100:", "-m u32 --u32 L4&0xffff=4789", "-m u32 ! --u32 L4>>16=999,50001", "-m statistic --mode nth --every 2 --packet 0",
			"-m limit --limit 3/hour --limit-burst 3",
		},
		readers: []string{
			"-m mark --mark 1", "-m mark ! --mark 0", "-m mark --mark 0/1", "-m mark --mark 2/2", "-m conntrack --ctstate NEW",
			"-m conntrack ! --ctstate NEW", "-m conntrack --ctstate UNTRACKED", "-m state --state INVALID", "-m conntrack ! --ctstate SNAT,DNAT",
			"-m conntrack --ctdir ORIGINAL", "-m connmark --mark 0",
		},
		writers:  []string{"-j MARK --set-mark 1", "-j MARK --set-mark 0", "-j MARK --or-mark 2", "-j MARK --xor-mark 1", "-j CONNMARK --restore-mark"},
		verdicts: []string{"-j ACCEPT", "-j ACCEPT", "-j DROP", "-j DROP", "-j RETURN", "-j NEXT", "-j NEXT", "-g NEXT"},
	}
}

// generator writes random rules.
type generator struct{ *rand.Rand }

func (g generator) pick(from ...string) string { return from[g.IntN(len(from))] }

// rule returns a match, which may be empty, and a statement or a verdict. Rules that write and read metadata are frequent, because
// their faults show only in pairs.
func (g generator) rule(v vocabulary) (match, action string) {
	switch g.IntN(5) {
	case 0, 1:
		match = g.pick(v.matches...)
	case 2, 3:
		match = g.pick(v.readers...)
	}
	if g.IntN(5) < 2 {
		return match, g.pick(v.writers...)
	}
	return match, g.pick(v.verdicts...)
}

// callees returns the chains to which a chain may jump. The chain "end" is empty.
func callees(chain string) []string {
	switch chain {
	case "a":
		return []string{"b"}
	case "b":
		return []string{"end"}
	}
	return []string{"a", "b"}
}

// nftRules returns a table with base chains at the hooks. Their priorities lie around conntrack's, and are often equal.
func (g generator) nftRules(hooks []string) string {
	v := nftVocabulary()
	rules := func(chain string) string {
		var text string
		for range 1 + g.IntN(3) {
			match, action := g.rule(v)
			if slices.Contains(v.writers, action) && g.IntN(4) == 0 {
				action += " " + g.pick("accept", "drop", "return")
			}
			text += fmt.Sprintf("\t\t%s %s\n", match, strings.ReplaceAll(action, "NEXT", g.pick(callees(chain)...)))
		}
		return text
	}
	text := `table inet t {
	set addresses { type ADDRESS; elements = { NET1, NET3 }; }
	set timed { type ADDRESS; flags dynamic, timeout; timeout 1h; }
	set ranges { type inet_service . inet_service; flags interval; elements = { 1-50000 . 4000-5000 }; }
	set empty { type inet_service; }
	chain end { }
`
	for _, chain := range []string{"b", "a"} {
		text += fmt.Sprintf("\tchain %s {\n%s\t}\n", chain, rules(chain))
	}
	for i := range 1 + g.IntN(3) {
		hook := g.pick(hooks[0], hooks[0], hooks[1])
		priority := g.pick("-300", "-300", "-200", "-150", "-150", "0")
		policy := g.pick("accept", "accept", "accept", "drop")
		text += fmt.Sprintf("\tchain base%d { type filter hook %s priority %s; policy %s;\n%s\t}\n", i, hook, priority, policy, rules("base"))
	}
	return text + "}\n"
}

// iptablesRules returns input for iptables-restore. It replaces the tables raw and mangle.
func (g generator) iptablesRules(hooks []string) string {
	var text string
	for _, table := range []string{"raw", "mangle"} {
		v, base := iptablesVocabulary(), strings.ToUpper(g.pick(hooks...))
		if table == "raw" {
			v.writers = []string{"-j MARK --set-mark 1", "-j CT --notrack", "-j NOTRACK", "-j CT --zone 1"}
			base = strings.ToUpper(hooks[0])
		}
		text += fmt.Sprintf("*%s\n:a -\n:b -\n:end -\n", table)
		for _, chain := range []string{base, "a", "b"} {
			for range g.IntN(3) {
				match, action := g.rule(v)
				namesDevice := strings.Contains(match, "eth")
				if namesDevice && chain == base { // iptables refuses -o in PREROUTING, and -i in OUTPUT
					continue
				}
				text += fmt.Sprintf("-A %s -p udp %s %s\n", chain, match, strings.ReplaceAll(action, "NEXT", g.pick(callees(chain)...)))
			}
		}
		text += "COMMIT\n"
	}
	return text
}
