// Package guard keeps the containers behind one bridge from spoofing each other's addresses. Packets between two of them
// never reach the VTEP. So nftables applies the source checks of dataplane/forward at the ingress of the host's end of
// each container's veth (family netdev).
//
// A frame that breaks a rule is dropped and counted under the same forward.DropReason as in forward. Frames for another
// host pass the checks of forward as well, which are finer: nftables cannot walk a list of options, so a neighbour
// discovery message may have at most one here.
//
// All rules are in one table of the sandbox's network namespace, with one chain for each port. A change is one
// transaction, so there is no moment without rules. The counters last as long as the namespace.
//
// Functions act on the network namespace of the calling thread, which the caller has locked. Any goroutine may call
// them, one at a time for each namespace. The package starts no goroutines. It imports dataplane and internal/netfilter/nft,
// and nothing else of this module. Linux only.
package guard
