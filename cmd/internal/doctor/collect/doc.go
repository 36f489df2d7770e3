// Package collect fills a snapshot from the kernel, from Docker and Podman, and by probes.
// It judges nothing and changes no configuration.
//
//   - host.go: the order of the collectors
//   - namespaces.go, changes.go: the host's containers, which package scan reads, and what changes in them meanwhile
//   - attempts.go: the order of watching and tracing; focus.go: the container that the user names
//   - unpublished.go: the attempts to the host that were meant for a container
//   - conntrack.go, ipsec.go, policy.go, swarm.go: one subject each
//   - contact.go, failing.go: which hosts and servers package pathprobe tries
//
// Functions act in the network namespace of the process. No goroutine outlives a call by more than a second. Linux only.
package collect
