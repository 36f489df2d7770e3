// Package hostrules owns the nftables table "inet overlayd-host" in the host's network namespace, for rules that do not
// depend on any network. Each owner has a Part of the table, whose chains are prefixed with the owner's name.
//
// A part is written in one transaction, so there is no moment without rules. Its counters survive a change. Removing
// the last part deletes the table.
//
// Any goroutine may use a Table. Table.Run restores what other programs remove, and the goroutine "nftables watch" wakes it.
// Functions act in the network namespace of the process. The package imports internal/diagnosis/health, internal/loop and
// internal/netfilter/nft of this module, and nothing else. Linux only.
package hostrules
