// Package forward deals with the forward chains of other firewalls. A packet has to pass all tables, so an accept in overlayd's
// own table cannot overrule them. That table isolates the networks and closes unpublished ports.
//
// A Keeper owns the chain OVERLAYD-FORWARD at the end of iptables' FORWARD, in both families and both backends. ADR 0041 says what
// it accepts there. For every other chain that drops the traffic of containers, the package returns a fix.
//
//   - traffic.go: the traffic that has to pass, as rules
//   - devices.go: the devices that lead out of the host
//   - listing.go: the snapshot of a filter table
//   - plan.go: the pure function from the snapshot and the traffic to a transaction
//   - keeper.go, iptables.go: the applier
//   - obstacle.go: chains that drop the traffic, and their fixes
//
// Functions act in the network namespace of the calling thread. A Keeper is for one goroutine, and starts none. The daemon and the
// Kubernetes agent both use the package, so it imports only packages under internal. Linux only.
package forward
