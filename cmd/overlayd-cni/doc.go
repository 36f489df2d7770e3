// Command overlayd-cni is the CNI plugin (Container Network Interface 0.1.0 to 1.1.0) that attaches containers to an
// overlayd cluster network. It works with containerd, nerdctl, Podman, CRI-O and Nomad. It is a stateless client of the
// daemon's API socket.
//
// A runtime identifies an attachment by network configuration, container ID and interface name. The endpoint's name
// ends with a hash of these (attachmentName), so DEL and GC need no stored state. That matters because a runtime may
// lose its own state, and may call DEL before ADD, twice, or long after the container has exited. The hash does not
// reveal the configuration, so ADD records that in the interface's alias for GC.
//
// Podman 4.5 and later use the netavark plugin protocol, which passes the command (create, setup, teardown or info) as
// an argument. The same program implements it.
//
// It starts no goroutines.
package main
