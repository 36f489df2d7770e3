// Package migrate moves a Swarm's services between Docker's overlay networks and overlayd's, in one of two ways (ADR 0068).
//
// Neither stores its progress. Each reads a snapshot, decides the next changes with a pure function, applies them, and starts over.
// So any manager can resume a migration, and a rollback is the same procedure towards the other driver.
//
// Both use:
//
//	snapshot.go   reads the Swarm and the cluster
//	service.go    a service and its tasks, and when they have converged
//	container.go  a container of `docker run`, and what keeps it on a network
//	spec.go       edits of a service's raw JSON
//	clients.go    which service is a client of which
//	placement.go  whether the scheduler has room for a task, and hold.go gives it the right node
//	refuse.go     what would make an update fail, and what is left to the operator
//	invariant.go  what has to hold afterwards, by subject in underlay.go, paths.go, policy.go, data.go, names.go and jobs.go
//	verify.go     compares the running system before and after the move, and check.go probes the tasks
//	lock.go       keeps a second migration from starting
//
// A move in place stops the services, and creates their networks again:
//
//	inplace.go    the plan and its groups, with outage.go for the estimate
//	ledger.go     what is saved in the Swarm
//	next.go       the next changes of a group, with the rules in start.go, stop.go and guests.go
//	move.go       applies them, and undoes a group that fails
//
// A migration by twins attaches the services to a second network while they serve. It gets no new features:
//
//	plan.go       the steps and their order, with the rules in networks.go, traefik.go, switch.go and stackfile.go
//	apply.go      runs the steps, and update.go updates one service
//
// Migration.Run starts a goroutine for each concurrent step and probe, and waits for them. Migration.Lock starts one.
// Only overlayctl imports the package.
package migrate
