// Package benchhost has what a benchmark needs on each host, in a lab or on a real node: a container behind the kernel's
// VXLAN device, CPU times, and a description of the machine.
//
// Its network namespaces have no names, so they end with the process at the latest. No goroutine outlives a call.
package benchhost
