// Package reconcile reconciles the cluster with the Docker engine of this host.
//
// Each part owns its state and runs one goroutine. Events of the engine and changes of the cluster only wake them.
//
//	names.go     reports the names and the health of containers
//	networks.go  creates cluster networks from Docker's, and copies them to this engine
//	services.go  on a Swarm manager: stores the addresses, ports and draining tasks of services
//	ingress.go   attaches this host and its tasks to the ingress network
//
// Run also starts goroutines for the engine's events, the cluster's
// changes and package inventory. Package service must not import this one.
package reconcile
