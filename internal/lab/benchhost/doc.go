// Package benchhost has what a benchmark needs on each host, in a lab or on a real one: a container behind a tunnel of the
// kernel, CPU times, a description of the machine, and the options of a run without a cluster.
//
// Its network namespaces have no names, so they end with the process at the latest. No goroutine outlives a call.
package benchhost
