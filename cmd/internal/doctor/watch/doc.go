// Package watch lists the connections and name lookups of containers by their outcome.
//
//	packets on each container's devices -> ledger -> tallies -+-> facts.Attempts
//	failed calls, dropped packets and stalled sockets --------+
//
//	watcher.go  the clock, and the loop that reads all containers
//	restarts.go containers that start or stop meanwhile
//	tap.go      the packet sockets of one container, and their budget
//	filter.go   the socket filter
//	packet.go   parsing
//	ledger.go   pairs requests with their replies; it is pure
//	lookups.go  from DNS queries to lookups, across search domains and servers; it is pure
//	unseen.go   the attempts that no device shows; it is pure
//	sockets.go  what the watcher reads and sends inside a container
//
// The watcher reads the headers of packets that open, accept or refuse a connection, and DNS messages. Everything that it creates
// belongs to a file descriptor. A Watcher is for one goroutine, and no goroutine outlives a call. The package must not import vtep's
// packet path or the control plane. Linux only.
package watch
