// Package steer holds the VXLAN port with a socket of the kernel's VXLAN driver, and steers overlayd's datagrams to
// overlayd's own sockets. GRO coalesces tunnelled TCP only for such a socket, and other kernel VXLAN devices can share
// it. See docs/adr/0031-a-kernel-socket-holds-the-port.md.
//
//	lookup.go   the sk_lookup program overlayd_lookup, which chooses a socket by the source address and port
//	arrive.go   the parts of the tc program overlayd_arrive that choose a socket by the payload
//	layout.go   the keys, values and times that the two share
//	port.go     Port, its maps, and the opening of an endpoint
//	holder.go   the kernel's devices, and the claim to an address
//	segments.go the segment size of a coalesced packet, as the workers read it
//	sharing.go  the VNIs of overlayd and of other devices
//
// Functions act on the network namespace of the calling thread. The package starts no goroutines. It must not import vtep.
package steer
