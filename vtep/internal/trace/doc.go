// Package trace follows packets through this host, for `overlayctl explain` and `overlayctl capture`.
//
// A Host predicts the path of a packet, sends test packets from containers, and captures at their ports. It only reads
// the networks, and owns the packet sockets and the count of running captures. It is safe for concurrent use. A Tracer
// has two goroutines, "tracer", until it is closed. Flows samples traffic in the goroutine of its Run. The package must
// not import vtep.
package trace
