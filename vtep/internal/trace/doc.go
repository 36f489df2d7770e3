// Package trace follows packets through this host, for `overlayctl explain` and `overlayctl capture`.
//
// A Host predicts what becomes of a packet, sends test packets from containers, and captures at their ports. It only reads
// the networks, and owns the packet sockets and the count of running captures. Any goroutine may use it. A Tracer has two
// goroutines, "tracer", until it is closed. Flows samples who talks to whom, in the goroutine of its Run.
// The package must not import vtep.
package trace
