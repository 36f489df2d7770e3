// Package nat holds the nftables rules of the host for egress and published ports. The host has a gateway interface on
// each network that is not internal, named DevicePrefix and the VNI, and routes for its containers there.
//
//   - Packets that leave a network are masqueraded, with a random port. Without random ports, two connections to one
//     server could get the same port at the same time, and one would lose a packet.
//   - A published port is a DNAT rule (dnat.go). The container sees the client's address.
//   - Only registered sources may cross the underlay. So packets that the host routes to containers of other hosts
//     are masqueraded too.
//   - Networks are isolated from each other. Unpublished ports are blocked. So is the cloud metadata service, which
//     would treat a container as its host. These drops are counted.
//   - The MSS of routed TCP connections is clamped to their route.
//   - A host that forwards only for containers does not route between its other interfaces.
//
// All rules are in the table "inet overlayd-nat" (rules.go), each with a comment. A change is one transaction with only
// the rules and set elements that differ. The counters of a network last as long as its rules. Package firewall follows a
// packet through these rules for Trial.
//
// Functions act on the network namespace of the calling thread, which the caller has locked or which is that of the
// process. Any goroutine may call them, one at a time for each namespace. A Keeper with Changed has the goroutine
// "nftables watch". The package imports dataplane, internal/firewall, internal/netfilter/forward and internal/nft of this module. Linux only.
package nat
