// Package collect fills a snapshot from the kernel, from Docker and by probes. It judges nothing and changes no configuration.
//
//   - host.go: the order of the collectors
//   - namespaces.go, scan.go, links.go, tables.go, names.go, changes.go: the host's containers, and what is configured in them
//   - conntrack.go, ipsec.go, policy.go, swarm.go: one subject each
//   - remotes.go, tunnels.go, paths.go, contact.go: which hosts are probed
//   - probe.go: the kinds of probes, and the search for a path's MTU; exchange.go: the socket of one probe
//
// Functions act in the network namespace of the process. No goroutine outlives a call by more than a second. Linux only.
package collect
