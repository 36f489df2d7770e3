// Package keyexchange fetches keys for encrypted networks from other nodes, and installs the keys that this node issues
// to them.
//
// An Exchange owns the list of nodes, the time of the next request to each, and their lock. The VTEP says which keys it needs,
// and owns their lifetimes. A request is a call over the control plane. If a node is behind NAT, it also runs over the VTEP's path
// (path.go, package stream). Run starts goroutines for each request and each incoming stream, and waits for them.
// Any goroutine may call the other methods. The package must not import agent.
package keyexchange
