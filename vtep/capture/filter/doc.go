// Package filter compiles tcpdump filter expressions to classic BPF. It supports this subset:
//
//	[ip|ip6|arp|tcp|udp|sctp|ether] [src|dst|src or dst|src and dst] host|net|port|portrange|proto VALUE
//	ip ip6 arp tcp udp sctp icmp icmp6 broadcast multicast
//	and or not && || ! ( )
//
// The semantics are tcpdump's: "and" and "or" have equal precedence and are left-associative, and in "port 80 or 443"
// both values are ports. Frames start with an Ethernet header. VLAN tags must be stripped first, as the kernel does.
// Host names are not resolved.
//
// The length of a filter, the number of its terms and their nesting are limited.
//
// Concurrency: a Filter may be used by several goroutines. The package starts none. It must not import anything of this
// module.
package filter
