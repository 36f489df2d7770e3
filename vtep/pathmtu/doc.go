// Package pathmtu chooses the remote address, the local address and the path MTU for each remote VTEP. It implements
// Datagram Packetization Layer Path MTU Discovery (RFC 8899), with probes that take the same path as VXLAN traffic
// (dataplane/probe).
//
// # Terms
//
// A peer is a remote VTEP, identified by one address. A candidate is an address at which it may be reachable. The
// choice is the candidate in use, with its route and path MTU. A size is the length of an outer IP packet, including
// the IP header. A round is a set of probes sent together. A peer is busy if frames were sent to it in the last
// few seconds, and otherwise idle. It is active for a minute after a frame in either direction.
//
// # Parts
//
//   - Search (search.go, plan.go, sizes.go, rtt.go): schedules and evaluates the probes of one path. It is a state
//     machine without a clock. Largest (largest.go) runs it with the probes of doctor, explain and docker protect.
//   - peer and candidate (peer.go, candidate.go): address selection.
//   - nat.go: the outside addresses of nodes behind NAT; hubSet (hubs.go): the hubs; relay.go: the candidates for relays.
//   - engine (engine.go, receive.go, status.go): polls the peers and validates messages. Its state is in localHost (local.go),
//     directory (directory.go), flights (flights.go), and outbox and news (outbox.go).
//   - tester (exchange.go): test packets on request.
//   - tls.go: the TLS connection between a node and a hub, which is the last resort.
//   - activity (activity.go): the traffic with each peer; quiet.go: keepalives, and the pace of unused paths through NAT.
//   - budget (budget.go, schedule.go): how often each peer is probed, so that the cost follows the traffic.
//   - Liveness (liveness.go): whether the peers that a caller depends on still answer.
//   - zeroChecksum (zero.go): whether an IPv6 path carries datagrams without a UDP checksum.
//   - batching (batches.go): whether both ends take batches of small unencrypted frames.
//   - meter (loss.go): packet loss, and source ports that hash onto a dead ECMP path.
//   - Prober (prober.go, queue.go): the goroutine and its queues.
//
// # Trust
//
// Only an acknowledgement confirms a size. It must be authenticated with a known key, and match an outstanding probe in
// size, address and, if keys are set, node. A size is given up only after three of its probes are lost while smaller
// probes of the same rounds are acknowledged. An address that is not configured, or that belongs to a node behind NAT, is used only
// after it has acknowledged a probe. ICMP errors and incoming probes change no address and no size: they only trigger probing.
//
// # Control messages
//
// Probes are the authenticated channel between VTEPs, so they also carry messages unrelated to paths: rekey requests
// for encrypted networks (Prober.Rekey, Prober.Keyless), parcels between nodes (parcel.go), and train requests, which
// overlayd ignores (deprecated.go).
//
// # Concurrency
//
// Prober is safe for concurrent use. The caller starts the only goroutine, Run, which owns all other state. Only Run
// calls the functions of Config, and it holds no lock meanwhile. Status and Counters read the state under a lock.
//
// The package must not import anything of vtep: sockets, routes and interfaces come in through Config.
package pathmtu
