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
// Every node keeps a replica of the public state, also on disk. So a restarted daemon forwards before it has reached
// anybody, and forwarding goes on if the control plane fails.
//
// A node is a member from Init or Join until Leave or its removal (membership.go, removed.go). The state decides which
// members run a Raft server. member.go follows that role, and connects these parts:
//
//   - internal/peer: where the other nodes are, who may call, and the one way to call them
//   - internal/replica: the replica, its watchers and its file; sync, gossip batches and relaying
//   - internal/manager: the Raft server, the way of a command to the leader, and the leader's duties
//   - internal/clone: two hosts with one identity
//   - credentials.go: this node's certificate and gossip keys; gossiper.go: the running gossip; local.go: node.json
//   - vxlanport.go: how a new member gets the cluster's VXLAN port
//
// calls.go has the requests of this node to others, and handlers.go the answers to theirs. Any two nodes give each
// other the keys of encrypted networks, without a manager (sealkeys.go).
//
// Node.Run is the goroutine that owns a membership. It starts the listener of the control port, the HTTP server on it,
// Manager.Accept, gossiper.run, Syncer.Run, Detector.Run, and the loops role, keys and renew. The gossiper has further
// goroutines for joining. All of them end with Run.
//
// The package must not import vtep, which follows it through Node.Watch.
package controlplane
