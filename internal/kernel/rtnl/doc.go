// Package rtnl sends the rtnetlink queries that the daemon repeats while it is idle, and reports whether their answers may have changed.
//
// Package netlink opens a socket for each request, registers it with the poller, and clears 64 KB for each answer. That costs several
// times as much as the kernel's work.
//
// Its types are not safe for concurrent use. There are no goroutines. The package imports nothing of this module. Linux only.
package rtnl
