// Package clone detects hosts that share the identity of a node, as after cloning a disk.
//
// Two such hosts would take containers and addresses from each other and vote twice. So a node checks whether another
// process answers with its own certificate, at those of its addresses in the cluster that are not on this host. If one
// does, this host is the clone and takes no part until an operator decides. The original reports the clone as well.
//
// A Detector owns the verdict and the reports. Any goroutine may use it. Conflict starts a goroutine: see Wait.
package clone
