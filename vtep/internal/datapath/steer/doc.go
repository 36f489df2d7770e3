// Package steer holds the VXLAN port with a socket of the kernel's VXLAN driver, and steers overlayd's datagrams to
// overlayd's own sockets. GRO coalesces tunnelled TCP only for such a socket, and other kernel VXLAN devices can share
// it. See docs/adr/0031-a-kernel-socket-holds-the-port.md.
//
//	port.go     Port, its maps, and the opening of an endpoint
//	holder.go   the kernel's devices, and the claim to an address
//	lookup.go   the sk_lookup program, which chooses a socket by the source address and port
//	cache.go    its shortcut for bulk sources
//	arrive.go   the parts of the tc program overlayd_arrive that choose a socket by the payload
//	segments.go the segment size of a coalesced packet, on its way to the workers
//	sharing.go  the VNIs of overlayd and of other devices
//
// Functions act on the network namespace of the calling thread. The package starts no goroutines. It must not import vtep.
package steer
