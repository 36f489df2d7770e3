// Package names has the released names of the DNS server for containers.
//
// Deprecated: the daemon uses cmd/internal/discovery/names, which describes the server and its goroutines.
package names
