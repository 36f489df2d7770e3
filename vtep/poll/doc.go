// Package poll wraps epoll, so that a worker can wait for many file descriptors and be woken by other goroutines.
//
// It avoids the Go runtime's poller. There, a packet wakes a polling thread, which readies a goroutine and wakes
// further threads, each at the cost of system calls. The kernel wakes a worker in epoll_wait(2) directly. See
// docs/adr/0002-workers-wait-in-epoll.md.
//
// The package starts no goroutines. A Set belongs to one goroutine, but any may call Wake. The package imports nothing
// of this module. Linux only.
package poll
