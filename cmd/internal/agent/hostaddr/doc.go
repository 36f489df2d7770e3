// Package hostaddr keeps the subnet of a network from hiding addresses that a host needs.
//
// A host with containers on a network has a route to its subnet, which is more specific than the default route. A DNS
// server or a gateway with an address in that subnet is then out of the host's reach.
//
// Local acts in the network namespace of the calling thread. There are no goroutines. The package imports internal/netfilter/ruleset
// and internal/kernel of this module, and nothing else. Linux only.
package hostaddr
