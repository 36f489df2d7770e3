// Package peers tracks the address, route and path MTU of each remote VTEP.
//
// A Table derives the destinations of the workers, the routes of the fast path and the MTU of each network from its parts:
//
//   - host has the local endpoints, and looks up routes (host.go).
//   - cluster has the nodes and the hubs (cluster.go).
//   - connections knows the TLS connection to each hub, or to each node on a hub (connections.go).
//   - networks has the members of each network, and knows which networks have to change their size (networks.go).
//   - probeResults has what the prober has found (results.go), and provenPaths keeps that across a restart (file.go).
//   - fastRoutes knows the devices and the firewall, which decide on the fast path (bypass.go, firewall.go, filter.go).
//
// Any goroutine may use a Table; workers and the prober never wait for its lock. FollowFirewall starts the goroutine
// "nftables watch". The package must not import vtep.
package peers
