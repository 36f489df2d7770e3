// Package hostrules owns the nftables table "inet overlayd-host" in the host's network namespace, for rules that do
// not depend on any network. Each subject has a Part of the table, whose chains begin with its name.
//
// A part is written in one transaction, so there is no moment without rules. Its counters survive a change. The table
// goes with the last part.
//
// Any goroutine may use a Table. Table.Run restores what other programs remove, and the goroutine "nftables watch" wakes it.
// Functions act in the network namespace of the process. The package imports internal/health, internal/loop and
// internal/nft of this module, and nothing else. Linux only.
package hostrules
