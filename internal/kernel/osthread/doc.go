// Package osthread runs code that changes its operating system thread, and moves threads between network namespaces.
//
// A caller first gets a thread, and then calls EnterNetwork or NewNetwork on it:
//
//	Disposable  another thread, which ends afterwards, so anything about it may change
//	Reusable    another thread, which returns to its network namespace; this is cheaper
//	Restoring   the caller's thread, which returns to its network namespace
//
// Disposable and Reusable start one goroutine and wait for it. The package imports nothing of this module. Linux only.
package osthread
