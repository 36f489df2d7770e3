// Package gossip broadcasts messages to all nodes of a cluster and detects node failures. It wraps
// hashicorp/memberlist.
//
// Gossip is only a transport. Every node holds a gossip key and can send any message, so receivers must verify
// signatures. Messages can be lost, duplicated and reordered (memberlist processes its input queue newest first).
// Digests piggybacked on acknowledgements and push/pull reveal a missed message. Config.Behind is then called, and the
// caller fetches the data by other means. A dead node is only reported.
//
// A packet is one UDP payload. A message is the argument of Broadcast. It is one part of a packet, so it must fit into
// one. Config.Deliver decides whether a received message is forwarded, so a message with a bad signature travels only
// one hop.
//
// # Encryption
//
// All memberlist traffic passes through this package's transport:
//
//   - It splits packets to fit the current path MTU. memberlist reads its own limit without a lock, so that limit
//     cannot change at run time. Its packets may also exceed the limit by a few bytes (checksum, framing).
//   - It encrypts packets and streams with AES-256, bound to the cluster ID. Keys can be replaced at any time.
//   - It drops plaintext, and traffic for another key or cluster, before memberlist sees it. These drops are counted
//     but not logged, because an attacker could flood the log.
//   - It inspects suspect, alive and dead messages. memberlist exposes neither the suspect state nor whether a node
//     left or died.
//
// memberlist's own encryption is not used, for four reasons. Removing a key is a data race. A key holder can crash
// every node with a stream message that is empty or shorter than its padding. Random 96-bit nonces are too short for a
// key that a thousand nodes share. An unauthenticated peer can make a node buffer 20 MiB per connection.
//
// TCP_MAXSEG limits stream segments to the packet size, because path MTU discovery fails where ICMP is filtered. UDP is
// sent without DF and ignores ICMP. The formats are in seal.go and stream.go. Traffic for a placeholder address
// takes Config.Tunnel, after encryption: see tunnel.go.
//
// # Concurrency
//
// Gossip is safe for concurrent use. The callbacks in Config, except Events and Rejoin, run in memberlist's loops and
// must not block. No lock is held during the calls. State and PacketSize must not call Gossip. The others must not call
// Close, Leave or Join.
//
// Goroutines:
//
//	packets    decrypts packets for memberlist                     New to Close
//	streams    accepts connections                                 New to Close
//	greeting   one per incoming connection, at most 128: waits
//	           for the first encrypted record                      at most 5 s, or until Close
//	udp, tcp   one each per address in Config.Bind                 New to Close
//	events     calls Config.Events                                 Run
//	rejoin     joins missing managers, expires dead nodes          Run
//	guests     announces digests to the nodes behind NAT           Run, with Config.Hubs
//	revive     joins those of them that gossip takes for gone      Run, with Config.Hubs
//	silence    suspects the nodes that a hub no longer hears       Run, with Config.Hubs
//	refresh    exchanges membership for a node behind NAT          Run, with Config.Hubs
//	join       one per address, at most 8 at a time                Join
//	attempt    dials one address of a node that has several        at most 5 s, or until Close
//
// Close waits for all of these. It cannot wait for memberlist's goroutines: Shutdown only signals them, and a running
// probe continues until its deadline (1 s, or up to 4 s after recent probe losses). They have no further effect,
// because the transport is closed, and Close disables Deliver, Behind and Conflict and waits for their running calls.
// The callbacks that only read, State, PacketSize and Addresses, may still be called.
//
// In an idle cluster, memberlist's gossip loop is parked in GetBroadcasts, and its probes are aligned to multiples of
// Timing.Probe: see calm.go. An overloaded member of a large cluster slows both, and raises fewer suspicions: see pace.go and
// excuse.go. The hubs stand in for members behind NAT: see hubs.go.
//
// memberlist marks a node suspect when a probe fails, and dead after a further Timing.Suspicion of silence. It forgets
// the node 30 s later. Two partitions that have forgotten each other never merge by themselves, so rejoin reconnects
// them.
//
// The package handles opaque bytes and must not import consensus, identity, state, api or vtep. It runs only on Linux.
package gossip
