// Package conntrack deletes conntrack entries that disagree with the NAT rules. The kernel consults NAT rules only for the first
// packet of a flow, and each further packet renews the entry. A UDP flow that keeps its ports would never notice new rules.
//
// Any goroutine may call a Sweeper. It starts one goroutine, Sweeper.run, which ends when no work is left. It acts on the network
// namespace of the process. The package imports internal/ctflow, internal/health, internal/loop and vtep/nat of this module, and nothing else. Linux only.
package conntrack
