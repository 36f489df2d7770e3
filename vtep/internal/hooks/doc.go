// Package hooks keeps the programs of the fast path attached to TAPs and underlay devices.
//
// A Set owns what is attached and when a failed attachment is tried again. Traffic goes through userspace meanwhile. Any
// goroutine may use a Set. The package starts no goroutine and must not import vtep.
package hooks
