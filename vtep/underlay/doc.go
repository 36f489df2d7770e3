// Package underlay sends and receives VXLAN datagrams over UDP, on IPv4 and IPv6.
//
// An Endpoint holds the sockets of one local address: receivers for the VXLAN port, and a pool of sending sockets, the
// sources. Their ports provide entropy for ECMP and RSS (RFC 7348, section 5). A bucket is the index of a source. A
// train is a UDP GSO batch: equal-sized datagrams that are sent (UDP_SEGMENT) or received (UDP_GRO) as one buffer.
//
// A path through NAT uses one more source (symmetric.go). A Sender adds the header for a relay, and splits datagrams that are too long
// for their path (wrap.go). Where UDP does not pass, it hands trains to a Connection (connection.go), and an Inbox takes the place of the
// Receiver (inbox.go).
//
// Datagrams have DF set and ignore the path MTU learned from ICMP (IP_PMTUDISC_PROBE), because the VTEP determines the
// size. IP_RECVERR makes the kernel report a full device queue as ENOBUFS instead of dropping silently.
//
// The package starts no goroutines. A Receiver and a Sender belong to one goroutine each; the sockets of an
// Endpoint are shared by all Senders. It imports dataplane, vtep/inject and internal/supervise/fdstore. Linux only.
package underlay
