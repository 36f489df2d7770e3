// Package statev1 holds the generated messages of the replicated state: Raft log commands, snapshots, and the change
// batches sent to all nodes. state.proto documents them.
package statev1
