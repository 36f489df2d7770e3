// Package addr defines the address types that the data plane and control plane share: the VXLAN network identifier
// (VNI), the Ethernet address (MAC), and the Mapping from a station to its VTEP. A station is anything with a MAC
// address, usually a container.
//
// The types are plain values. The package does no I/O, starts no goroutines and imports no other package of this
// module.
package addr
