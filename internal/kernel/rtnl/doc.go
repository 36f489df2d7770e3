// Package rtnl has the netlink sockets: Conn for rtnetlink queries, and Subscribe for the notifications of any netlink protocol.
// Changes is a subscription for a caller that polls.
//
// Package netlink opens a socket for each request, registers it with the poller, and clears 64 KB for each answer. That costs several
// times as much as the kernel's work, so the queries that the daemon repeats while it is idle use a Conn.
//
// Its types are not safe for concurrent use. There are no goroutines. The package imports only nldump of this module. Linux only.
package rtnl
