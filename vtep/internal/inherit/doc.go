// Package inherit opens the DNS sockets of sandboxes and the sockets that reserve ports, or takes them over from the
// previous process; see package fdstore. It has no state and starts no goroutine. It must not import vtep.
package inherit
