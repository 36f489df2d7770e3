// Package guard keeps the containers behind one bridge from posing as each other. Packets between two of them never
// reach the VTEP. So nftables applies the rules of dataplane/forward for sources where these packets pass: at the
// ingress of the host's end of each container's veth (family netdev).
//
// A frame that breaks a rule is dropped and counted under the same forward.DropReason as in forward. Frames that pass
// and go to another host are checked by forward as well, which looks more closely: nftables cannot walk a list of
// options, so neighbour discovery messages may have at most one here.
//
// All rules are in one table of the sandbox's network namespace. New rules are written in one transaction, so there
// is no moment without them. The counters last as long as the namespace.
//
// Functions act on the network namespace of the calling thread, which the caller has locked. Any goroutine may call
// them, one at a time for each namespace. The package starts no goroutines. It imports dataplane and vtep/internal/nft, and nothing else of
// this module. Linux only.
package guard
