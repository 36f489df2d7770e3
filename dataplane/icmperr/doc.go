// Package icmperr builds the errors of path MTU discovery: ICMP "fragmentation needed and DF set" (RFC 1191) and ICMPv6
// "packet too big" (RFC 4443, section 3.2).
//
// An error uses the original packet's destination as its source. The overlay has no router that could send it, and an
// address outside the overlay's subnet might be filtered or have no return route.
//
// Everything is a plain function over memory that the caller owns: no goroutines, no allocation. The package imports the
// wire formats, the checksum, the parse result and the MTU types, nothing else.
package icmperr
