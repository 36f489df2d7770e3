// Package nft is the only writer of nftables in overlayd. It compares, writes, watches and counts.
//
// A Table owns a netlink socket, a cache of what the kernel has, and their lock. Table.Apply takes the whole desired Ruleset
// and sends the difference in one transaction. Each rule carries a digest of its content, so a later process recognises
// it without decoding it. The table is read again only after another socket has changed it.
//
// Sockets belong to the network namespace of the thread that opens them, and any goroutine may use them afterwards. A
// Watcher has one goroutine, "nftables watch". The package imports only internal/kernel/rtnl of this module. Linux only.
package nft
