// Package hostnet clamps the MSS on other programs' bridges and monitors conntrack on the host.
//
//   - The MSS of connections through the bridges that the operator names is clamped to their route. Package nat does the
//     same for overlayd's own networks.
//   - VXLAN bypasses conntrack, except with peers whose datagrams the host's firewall accepts only when they are tracked.
//     BlockedPeers lists those whose datagrams it does not accept at all.
//   - A Host reports, each with a fix: bridges with a larger MTU than the uplink, conntrack and neighbour tables that
//     fill up or lose packets, masquerade rules whose ports collide, wrong UDP checksums, and duplicate addresses.
//
// The rules are parts of package hostrules. Host.Run checks every half minute. It starts one goroutine that restores the
// rules and one that looks for duplicate addresses. Any goroutine may call the other methods. Functions act in the network
// namespace of the process, and ReadTracking in that of the calling thread. The package imports internal/diagnosis/fix,
// internal/diagnosis/health, internal/diagnosis/hostfacts, internal/loop, vtep/hostrules, internal/netfilter/nft, dataplane/header,
// vtep/underlay and vtep/link of this module, and nothing else. Linux only.
package hostnet
