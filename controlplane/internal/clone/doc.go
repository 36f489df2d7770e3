// Package clone detects hosts that share a node identity, for example after a disk was cloned.
//
// Two such hosts would take containers and addresses from each other and vote twice. A node therefore probes each of
// its registered addresses that is not local. If another process answers with the node's certificate, this host is the
// clone and stays out of the cluster until an operator intervenes. The original reports the clone as well.
//
// A Detector holds the result and the reports. It is safe for concurrent use. Conflict starts a goroutine: see Wait.
package clone
