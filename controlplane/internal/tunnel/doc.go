// Package tunnel carries calls and gossip to nodes that accept no connections, such as those behind NAT.
//
// While the cluster has hubs (state.Hubs), every node keeps a session to each of them. A session is a TLS connection to the hub's control
// port, multiplexed by yamux. A node is addressed by its placeholder (addr.Placeholder). A hub passes streams and packets to the newest
// session of that node, and names the sender by its certificate. It cannot read them: calls have their own TLS, and gossip its keys.
//
// A stream takes the first hub through which the node answers. A packet takes all hubs, and the receiver drops the copies. The loss of
// one hub therefore loses no packet.
//
// The pings of a session measure its round trip, and all timeouts follow that. They also tell the hub that the node is alive.
// A session carries the VTEP's datagrams too, where UDP is blocked.
//
//   - tunnel.go: the Tunnel, and what it does with streams and packets for this node
//   - links.go: keeping a session to each hub; link.go: one of them, and its pings; pace.go: their timing; dial.go: outgoing streams
//   - hub.go: the sessions of other nodes, and forwarding between them
//   - presence.go: what gossip and calls learn from the sessions; signals.go: the messages for that
//   - session.go: one session, and its streams; format.go: the headers; copies.go: duplicate packets; datagrams.go: the VTEP's datagrams
//
// Goroutines: Run has one for each hub, and Serve one for each session. A session adds a reader and a writer for each lasting stream, one
// that pings or watches it, one for each stream that it opens or receives, and those of yamux. All end with Run and Serve. Without hubs
// there are no connections and no timers.
//
// A Tunnel is safe for concurrent use. Its mutex is never held during I/O.
package tunnel
