// Package checksum computes the Internet checksum: the one's complement sum of RFC 1071 over a buffer,
// the pseudo-headers of IPv4 and IPv6, and the incremental update of RFC 1624.
//
// Sum returns a partial sum that is neither folded nor complemented. Partial sums can be added with + in any order,
// provided that every part except the last has an even length. Fold reduces the total to 16 bits. All sums are over
// 16-bit words in network byte order, so a folded sum can be stored with binary.BigEndian. With checksum offload, the
// checksum field holds the folded, uncomplemented sum of the pseudo-header.
//
// Long buffers use assembly on amd64 with AVX2. All other cases use Go code that adds 64 bits at a time. The tests
// compare both with the RFC's reference loop.
//
// The functions are pure, allocate nothing, start no goroutines and are safe for concurrent use. The
// package imports nothing of this module.
package checksum
