// Package state is the cluster's replicated state machine: networks, nodes, endpoints, addresses and policies. It runs in
// memory and is deterministic: the same commands in the same order produce byte-identical snapshots.
//
// Store is the managers' state. Only Store.Apply changes it, one Raft log entry at a time. A command may use the state,
// its own time and seed, and its log index, but no clock and no other randomness. An invalid command is refused: its
// Result names the field and the fix. The state is then unchanged, except that the refusal is stored under the request
// ID. Apply returns an error only for a command that this release does not understand. The node must then stop applying
// commands, or its state could diverge.
//
// Replica is the state without secrets, which every node keeps. It is updated from the Batch that Apply returns for
// each change, or from a snapshot. Both types embed Tables, which has the read methods.
//
// Files:
//
//   - commands: store.go (Apply), then networks.go, nodes.go, endpoints.go, services.go, policies.go, secrets.go, settings.go, version.go
//   - records and validation: network.go, node.go, endpoint.go, aliases.go, rights.go, workload.go, docker.go, check.go
//   - how nodes are reached: address.go, nat.go
//   - allocation: ipam.go, bitmap.go; lookup: tables.go, index.go
//   - replicas and snapshots: replica.go, ring.go, digest.go, snapshot.go, restore.go
//
// Concurrency: any number of goroutines may read a Store or a Replica while one applies. An RWMutex in Tables protects
// them. The trees are copy-on-write, so the time to take a snapshot does not depend on the number of endpoints, and
// writing it needs no lock. The caller owns the messages that read methods return, and each Result. A Batch is retained
// for Since and must not be modified.
//
// Memory: an endpoint is a fixed record of 128 bytes, its name, and a pointer in each of three B-trees and two to four
// hash tables. TestMemoryPerEndpoint logs the total: about 250 bytes for an endpoint with a name and one address, or
// 250 MB for a million.
//
// The package starts no goroutines and does I/O only on the readers and writers passed to it. From this module it
// imports only the generated messages and the basic dataplane types (addr, mtu).
//
// # Versions
//
// Nodes that run different releases must hold the same state, but each drops unknown fields. The cluster therefore uses
// a cluster version that all nodes support, Tables.Rules. RulesVersion is the highest version that this code supports.
// At version 1, a node sends exactly the same bytes as the first release. Each command carries the lowest version that
// it needs (Needs). Before the first command that needs a higher version, the leader raises the cluster version
// (RaiseRules), or refuses the command if a node lacks support (controlplane/internal/manager/route.go).
//
// To extend the state in an unreleased version N:
//
//   - Mark a new field or command with [(since) = N] in state.proto. Needs and the refusal depend only on this option.
//     A test compares the messages with the first release's.
//   - Parse a new record field in parseNetwork, parseNode or parseEndpoint. Add it to the record's digest with
//     form.later, which leaves the digest unchanged while the field is empty.
//   - If an existing command behaves differently from version N on, test content.clusterVersion, as in `if c.clusterVersion >= N`. Do the
//     same in checks that replicas run, such as networkConflict. Existing records are not migrated and must remain
//     readable: a new rule applies only to later changes. If version N accepts what earlier ones refuse, extend Tables.VersionFor.
//
// A new cluster starts at version 4 in every release, so version N must not be needed for what worked before, nor by a command
// that a daemon sends unasked.
//
// Never change the meaning of a released version. Later changes get version N+1.
package state
