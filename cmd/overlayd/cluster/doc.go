// Package cluster keeps the released names of the node agent. The daemon does not use it.
//
// The code is in the packages agent, endpoint, ipam, advertise and service below cmd/internal. deprecated.go wraps them, and
// deprecated_vtep.go lets the agent drive any implementation of VTEP. The goroutines are those of package agent.
package cluster
