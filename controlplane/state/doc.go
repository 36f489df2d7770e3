// Package state holds what the managers of a cluster agree on: networks, nodes, endpoints, and their addresses. It is
// plain code over memory. The same commands in the same order make the same state everywhere, to the byte of its
// snapshots.
//
// Store is the managers' copy. Only Store.Apply changes it, with one command of the Raft log after the other. A
// command may use the state, its own time and seed, and its index in the log, but no clock and no other randomness.
// An invalid command is refused: its Result says which field was wrong and what to do, and the state stays the same,
// except that the refusal is stored under the request ID. Only a command that this version does not understand is an
// error. The node must then stop applying commands, because a guess would make its state differ from that of the
// others.
//
// Replica is every node's copy, without secrets. It follows the Store by the Batch that Apply returns for each
// change, or by a snapshot. Both embed Tables, which has the methods for reading.
//
// Where to look:
//
//   - commands: store.go (Apply), then networks.go, nodes.go, endpoints.go, services.go, secrets.go, rules.go
//   - records, with their checks: network.go, node.go, endpoint.go, aliases.go, rights.go, workload.go, docker.go, check.go
//   - what is free: ipam.go, bitmap.go; finding records: tables.go, index.go
//   - copies and snapshots: replica.go, ring.go, digest.go, snapshot.go, restore.go
//
// Concurrency: any number of goroutines may read a Store or a Replica while one applies. An RWMutex in Tables
// protects them. Taking a snapshot takes constant time for the number of endpoints, and writing it needs no lock,
// because the trees are copied on their next change. Messages that reading methods return are copies and belong to
// the caller, and so does a Result. A Batch is kept for Since, and nobody may change it.
//
// Memory: an endpoint is a fixed record of 128 bytes, its name, and a pointer in each of three B-trees and of two to
// four hash tables. TestMemoryPerEndpoint logs the sum: some 200 bytes for an endpoint with a name and one address,
// or 200 MB for a million.
//
// The package starts no goroutines, does no I/O except with the reader or writer that it gets, and imports only the
// generated messages and the vocabulary of dataplane (addr, mtu) of this module.
//
// # Versions
//
// Nodes of different releases have the same state, although each drops the fields that it does not know. So the
// cluster uses a version of the rules that all nodes know, Tables.Rules. RulesVersion is the newest one of this code.
// While the cluster uses version 1, a node sends exactly the bytes that the first release would. Each command carries
// the lowest version that it needs (Needs). Before the first command that needs a newer version, the leader raises
// that of the cluster (RaiseRules), or refuses the command if some nodes do not know it (controlplane/rules.go).
//
// To add something to the state, under a version that no release has yet:
//
//   - Mark a new field or kind of command with [(since) = N] in state.proto. Needs and the refusal depend on that
//     alone. A test compares the messages with those of the first release.
//   - Read a new field of a record in parseNetwork, parseNode or parseEndpoint, and add it to the record's digest by
//     form.later, which does not change the digest while the field is empty.
//   - If an old command does something else from version N on, make that depend on content.rules, as in `if c.rules
//     >= N`. The same goes for checks that copies make (networkConflict and its like). Existing records stay as they
//     are and must remain readable: a new rule applies to later changes only.
//
// Never change the meaning of a version that has been released. Later changes get version N+1.
package state
