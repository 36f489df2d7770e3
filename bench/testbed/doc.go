// Package testbed makes hosts out of network namespaces, joins them by a router namespace and puts an
// overlay on top: overlayd, the kernel's own vxlan device, or both on one network. A scenario, a small
// YAML file, says what there is to be: hosts, their underlay addresses, the MTU, loss and offloads of
// their links, what ICMP the router swallows, and the networks. Tests, benchmarks and "overlayctl lab"
// (package lab) all run the same scenarios through it.
//
// A network is stated by hand, in a configuration file on each host that is a member, or it is one of a
// cluster and has endpoints: interfaces in containers, which are network namespaces, too. A cluster is made
// as an operator would make it, by overlayctl on its hosts. Whatever runs on a host has that host's name.
//
// Each host has one interface, eth0, a veth whose other end lies in the router namespace and bears the
// name of the host. Routed, every host has a subnet of its own and the router forwards between them;
// bridged, all share one subnet and the router namespace holds a bridge. Direct, two hosts are the two ends
// of one veth, and there is no router. No link leaves the namespaces.
//
// A lab is written down before it is made: its directory under Root holds state.json with the names of
// the namespaces and the processes. A lab that ends with its process holds a lock on that directory for
// as long as it lives, so that the leftovers of a process that was killed are known as such and are
// removed by the next lab that is started. A detached one stays until it is taken down.
//
// docs/labs.md lists the keys of a scenario.
//
// # Concurrency
//
// A Lab, its Hosts and Namespaces may be used by several goroutines at once; Close may not be called
// together with anything else. Namespace.Do runs its function on a goroutine of its own, locked to an
// operating system thread that enters the namespace and returns; a thread that fails to return is thrown
// away, as is that of Host.Start, which takes the name of the host. Further goroutines: for each overlayd, waiter
// (reaps the process and keeps how it ended); while the daemons start, for each a starter and a listener (waits for
// its word that it is ready). All have ended when Close returns.
//
// Linux only. It needs root, or the capabilities of a user namespace. The package may import anything of this module but cmd and the other packages of bench. Only cmd and the other packages of bench import it.
package testbed
