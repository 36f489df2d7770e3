// Package hostnet sees to what makes connections of containers vanish on their way through the host, whoever made these containers:
// a way out that is narrower than their bridge, and the table of connections.
//
//   - The MSS of the connections that the host forwards for its ports on overlayd's networks, and for the bridges that the operator
//     names, is lowered to what the route carries.
//   - VXLAN bypasses conntrack, except with peers whose datagrams the host's firewall accepts only when they are tracked.
//   - A Host tells of bridges wider than the way out, of tables of connections and neighbours that fill or lose packets, of masquerade
//     rules that make connections collide, of datagrams that came with a wrong checksum, and of another machine that has an address of
//     this host, each with what helps.
//
// The rules are parts of package hostrules. Run looks every half minute; other methods may be called by any number of goroutines.
// Functions act in the network namespace of the process, and ReadTracking in that of the calling thread. The package imports vtep/hostrules, vtep/internal/nft and vtep/link of this module, and
// nothing else. Linux only.
package hostnet
