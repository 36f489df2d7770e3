// Package gossiptest is an in-memory network for gossip tests. It carries packets and streams between
// hashicorp/memberlist transports, with latency, loss, partitions and MTU black holes.
//
// It blocks only on package time, so testing/synctest can run a thousand nodes in virtual time. Its randomness is
// seeded. Runs are still not identical, because memberlist uses the runtime's random source and goroutine order varies.
// Tests should assert only invariants.
//
// Packets may be lost, and reordered by jitter. Streams are reliable and unaffected by loss and Link.MTU, because TCP
// segments are sized to the path. A partition blocks both.
//
// Concurrency: all methods are safe for concurrent use. Each packet in flight is one timer. There are no other
// goroutines.
//
// The package must not import gossip.
package gossiptest
