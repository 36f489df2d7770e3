// Package route asks the kernel how it routes the datagrams of the tunnel. Routing rules may select by source address,
// protocol and port, so a question that leaves one of them out can get the route of other traffic.
//
// The functions act in the network namespace of the calling thread, and are safe for concurrent use. There is no state, and
// there are no goroutines. The package imports nothing of this module. Linux only.
package route
