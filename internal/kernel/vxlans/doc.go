// Package vxlans lists the kernel's VXLAN devices whose UDP socket belongs to this network namespace.
//
// A VXLAN device keeps its socket in the namespace where it was created, wherever the device moves afterwards. Docker
// moves each of its devices into a namespace of its own, so the host's list of links does not show who has the port.
//
// The package has no state and no goroutines.
package vxlans
