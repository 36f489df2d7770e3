// Command overlayd-cni connects containers to a network of overlayd's cluster for runtimes that speak CNI (the Container
// Network Interface, versions 0.1.0 to 1.1.0): containerd, nerdctl, Podman, CRI-O, Nomad. It is a client of the daemon's
// socket and keeps nothing itself.
//
// A runtime names an attachment by the network configuration, the container's ID and the interface. The endpoint's name ends
// with a digest of the three (attachmentName), so that DEL and GC find it without notes: a runtime may have lost its own, and
// may call DEL before ADD, twice, or when the container is long gone. The name does not tell which configuration made
// an endpoint, so ADD notes that in the alias of the container's interface, for GC.
//
// Podman from version 4.5 on speaks the protocol of netavark instead, with the command as an argument: create, setup, teardown, info.
// The same program answers to that.
//
// It starts no goroutines.
package main
