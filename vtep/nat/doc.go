// Package nat connects the networks of a cluster with the rest of the world, by rules of nftables in the host's own
// network namespace. The host has a port on each network that has a way out: a device whose name begins with
// DevicePrefix. It routes for its containers there.
//
//   - Packets that leave a network get an address of the host and a random port. Without random ports, two
//     connections to one server could get the same port at the same time, and one would lose a packet.
//   - Packets to a published port of the host go to a container, which sees the client's address.
//   - Only registered sources may cross the underlay. So packets that the host routes to containers of other hosts
//     get the host's address on the network.
//   - Networks are separated, ports that are not published are closed, and so is the metadata service of a cloud,
//     which takes a container for its host. Such drops are counted.
//   - A host that forwards only for containers does not route between its other interfaces.
//
// All rules are in the table "overlayd-nat" of the family inet, which changes in one transaction. Each rule has a
// comment that says what it is for. Most are in chains of their network, and only the chains of changed networks are
// written. The counters last as long as the table. A Keeper reads the table again only after somebody else has changed it.
//
// Functions act on the network namespace of the calling thread, which the caller has locked or which is that of the
// process. Any goroutine may call them, one at a time for each namespace. The package starts no goroutines. It
// imports dataplane and vtep/internal/nft, and nothing else of this module. Linux only.
package nat
