// Package subnets checks and chooses subnets for Docker with all hosts in view. An engine knows only the routes of its own host.
//
//	survey.go  asks the hosts what they use, and answers for this one
//	choose.go  the pure decisions: whether a subnet suits all hosts, which one does, and the one for docker_gwbridge
//
// Any goroutine may use a Surveyor, and it starts none that outlast a call. The package must not import driver or reconcile.
package subnets
