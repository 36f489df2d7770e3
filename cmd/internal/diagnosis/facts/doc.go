// Package facts defines the snapshot of a host that doctor diagnoses, and its file format.
//
//   - snapshot.go: the whole, and the results of probes
//   - namespace.go: devices, routes and neighbours
//   - containers.go: what Docker and Podman know of their containers
//   - sites.go: the devices behind which a host has containers
//   - evidence.go: what the kernel has dropped
//   - attempts.go: the connections and lookups of containers, and which of them count as failed
//   - daemon.go: what only overlayd knows; volumes.go: the data of containers that share a name
//   - tunnels.go: the overhead of tunnels, and what their containers send
//   - withhold.go: what a worker may not learn of another host
//   - file.go: saving and loading; older.go: what differs in the files of older releases
//
// A snapshot is plain data. It holds addresses, names (also those that containers look up) and firewall rules, but no keys, tokens
// or packet contents. The package makes no system calls and starts no goroutines.
package facts
