// Package ctflow deletes chosen entries of the conntrack table, in the network namespace of the calling thread.
//
// Any goroutine may call it. It starts none, and imports only sysctl of this module. Linux only.
package ctflow
