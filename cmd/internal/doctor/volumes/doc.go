// Package volumes finds out where the containers that share a name keep their data. The rule split_data judges the result.
//
//   - names.go: which containers share a name, by the cluster's state
//   - mount.go: which mounts hold local data
//   - engine.go, filesystem.go: reading the mounts of this host's containers
//   - collect.go: asking other nodes, and answering them
//
// The cluster does not store mounts, and nothing here runs until doctor asks. Any goroutine may use a Collector. No goroutine outlives
// a call. The package must not import package rules.
package volumes
