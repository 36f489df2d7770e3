// Package clusterversion says what a cluster version means for a rollback, and tells a command that it has raised the version.
//
//   - releases.go: the releases that support each version, and the sentences about them
//   - report.go: the way of a Raise from the node that proposes a change back to the caller, also across RPCs
//
// Package controlplane/state decides which version a change needs.
//
// Concurrency: there is no state and there are no goroutines. The package must not import other packages of this module.
package clusterversion
