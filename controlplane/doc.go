// Package controlplane is one host's part in a cluster. It joins the replicated state, Raft, gossip and node
// identities, whose packages do not know each other.
//
// A change takes this way:
//
//	overlayctl ─> Node.Propose ─> leader: consensus ─> state.Store ─┬─> gossip, signed ─┐
//	                                                                └─> Sync over TLS ──┴─> state.Replica ─> Watch ─> vtep
//
// The managers agree on every change by Raft. The leader applies a command, and its changes form a batch with the
// index of the Raft entry. The leader signs the batch and gossips it, which is fast but not certain. A node that
// misses a batch asks a manager for it over TLS. A worker that reaches no manager asks through other
// workers. Nodes drop batches that no manager has signed.
//
// Every node keeps a copy of the public state, also on disk. So a restarted daemon forwards before it has reached
// anybody, and forwarding goes on if the control plane fails.
//
// A node is a member from Init or Join until Leave or its removal. A manager also has a seat, its Raft server. The
// state decides which nodes have one: roleLoop takes and leaves it, and the leader updates the servers of Raft.
//
// Where to look:
//
//   - a change on its way to the managers: propose.go; on its way to all nodes: spread.go, early.go, watch.go;
//     to workers that reach no manager: relay.go, relay_server.go, journal.go
//   - becoming a member and leaving: membership.go, rejoin.go, removed.go; running as one: node.go, member.go
//   - the leader's duties: seat.go, secrets.go (gossip keys, certificates, tokens), authority.go, archive.go (backup)
//   - addresses: reach.go (which one works), claim.go (two nodes want the same), double.go (two hosts with one
//     identity)
//   - requests to other nodes: server.go, caller.go and client.go; rules.go, sealkeys.go, capture.go, diagnose.go,
//     explain.go, figures.go, yield.go
//
// Node.Run is the goroutine that owns a membership. It starts the listener of the control port and the HTTP server on
// it, acceptRaft, the gossip (talk), and the loops role, sync, copy, keys, renewal, double, relay and meet. meet has
// another goroutine for the first exchange of the gossip. A seat adds the loop lead, a goroutine that waits for Raft to fail,
// and those of Raft. All of them end with Run.
//
// Nodes of different releases use the rules that all of them know (rules.go, and package state). Any two nodes give
// each other the keys of encrypted networks, without a manager (sealkeys.go).
//
// Apart from the API between nodes, the control port answers three short requests in JSON: whether a node is still a
// member, which needs no certificate (removed.go); on managers, the index of the secrets (secrets.go); and which
// process answers, to tell a host from its copy (double.go).
//
// It also relays connections to managers, and serves the journal (relay_server.go). Each end of a relayed connection
// has a goroutine that copies, and ends with the call.
//
// The package must not import vtep, which follows it through Node.Watch.
package controlplane
