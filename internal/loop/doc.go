// Package loop has the parts of a retry loop: a wake-up signal, a backoff and the loop itself.
//
// Run calls its step on the caller's goroutine. Any goroutine may notify a Signal. A Backoff belongs to one goroutine, or
// to the lock of its owner. The package starts no goroutine and imports nothing of the module.
package loop
