// Package migrate moves a Swarm's services between Docker's overlay networks and their twins on overlayd, while they serve.
//
// A migration stores no progress. It reads a snapshot, plans the remaining steps with a pure function, applies the first ones, and
// starts over. So any manager can resume it, and a rollback is the same plan with source and destination swapped.
//
//	snapshot.go   reads the Swarm and the cluster
//	service.go    a service and its tasks, and when they have converged
//	container.go  a container of `docker run`, and what keeps it on a network
//	plan.go       the steps and their order, with the rules in:
//	  networks.go   the twin of a network, and its subnet
//	  spec.go       edits of a service's raw JSON
//	  traefik.go    Traefik's labels and arguments
//	  clients.go    which service is a client of which
//	  switch.go     which services restart only once
//	  refuse.go     what would make an update fail, and what is left to the operator
//	  stackfile.go  the changes to stack files
//	invariant.go  what has to hold afterwards, by subject in underlay.go, policy.go, data.go, names.go and jobs.go
//	apply.go      runs the steps; update.go updates one service, and check.go probes the tasks
//	verify.go     compares the running system before and after the move
//	lock.go       keeps a second migration from starting
//
// Migration.Run starts a goroutine for each concurrent step and probe, and waits for them. Migration.Lock starts one.
// Only overlayctl imports the package.
package migrate
