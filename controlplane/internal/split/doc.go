// Package split detects that one cluster has become two, each with its own leader. That happens after `cluster recover`
// on a manager that was only cut off, or after a restore on a new host while the old managers run (ADR 0045).
//
// A Detector is safe for concurrent use. Its Run starts a goroutine for each request of a round, and waits for them. The
// package must not import controlplane.
package split
