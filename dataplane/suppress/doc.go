// Package suppress answers ARP requests and IPv6 neighbor solicitations from the neighbour table, so that they
// need not be flooded to every VTEP of the network.
//
// It replies only when the owner would certainly give the same reply, and forwards all other requests unchanged. Not
// replying costs one flooded frame, but a wrong reply makes a station unreachable. It does not answer:
//
//   - Unicast requests. They test reachability, which the table cannot confirm (RFC 1122, section 2.3.2.1; RFC 4861,
//     section 7.3).
//   - Announcements, which must reach every station (RFC 5227, section 2.3).
//   - Requests for the sender's own address, so that duplicate address detection tests the real network (RFC 5227,
//     section 2.1; RFC 4862, section 5.4). Probes for another station's address are answered.
//   - Solicitations for link-local addresses, which identify routers. A reply with a wrongly cleared router flag would
//     remove the router from the requester's default router list (RFC 4861, section 7.2.5).
//
// Announce builds the announcement for a station that takes over an address.
//
// Answer and Announce are pure functions that do not allocate, safe for concurrent use. There are no goroutines. The
// package imports dataplane/addr, checksum, fdb and header of this module, and nothing from outside dataplane.
package suppress
