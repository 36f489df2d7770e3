// Package membership keeps the cluster's nodes in line with those of an orchestrator. See
// docs/adr/0042-membership-follows-the-orchestrator.md.
//
//	Source -> List ------.
//	                     +-> Plan -> Steps -> Reconciler -> Daemon, Source
//	Daemon -> Members ---'
//
//	snapshot.go   the inputs
//	plan.go       the pure function, and the quorum rule
//	roles.go      which member to promote or demote next
//	reconciler.go takes the snapshot and applies the steps
//
// The sources are package swarm below this one, and package kube.
//
// Goroutines: none. A Reconciler is not safe for concurrent use. The package must not import a client of an orchestrator.
package membership
