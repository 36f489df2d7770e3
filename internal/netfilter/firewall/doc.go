// Package firewall predicts what the netfilter rules of a network namespace do with a packet. It reads nftables, iptables-nft and
// iptables-legacy, and changes nothing.
//
// A match is true, false or unknown: the interpreter does not know every expression, and a caller may leave parts of the packet
// open. Both branches of an unknown match are followed. A Result is certain only if they agree.
//
//   - ruleset.go: tables, chains, and the walk through them
//   - packet.go: the packet, as bits that may be unknown
//   - statement.go: what rules do to it
//   - metadata.go: its mark, and chains whose order is unknown
//   - conntrack.go: its conntrack state, as each chain sees it
//   - nftables.go, expr.go, set.go: reading and evaluating nftables
//   - largeset.go: sets that stay in the kernel
//   - legacy.go, xtables.go, u32.go: reading iptables-legacy; the matches and targets of both kinds of iptables
//   - dump.go: the kernel's answers, from which a Ruleset can be saved and loaded
//   - depends.go: why a result is unsure
//   - rule.go: how messages name a rule, and the command that lists it
//
// Read acts in the network namespace of the calling thread. A Ruleset is safe for concurrent use. There are no goroutines.
package firewall
