// Package scan reads the network namespaces of a host from the kernel: its own, its containers', and those of the bridges between them.
//
//   - scan.go: which namespaces belong to the host
//   - links.go, tables.go: their devices, addresses, routes and neighbours
//   - names.go: the names of containers and networks
//   - unattached.go: the containers to which no veth leads
//   - started.go: the containers that start after a scan
//   - enter.go: running code in a namespace
//
// The host is the network namespace of the process. Any goroutine may call the functions, and no goroutine outlives a call. A Starts is
// for one goroutine.
// Of cmd, the package imports only cmd/internal/diagnosis. Linux only.
package scan
