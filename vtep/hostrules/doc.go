// Package hostrules owns the nftables table "inet overlayd-host" in the host's network namespace, for rules that do
// not depend on any network. Each subject has a Part of the table, whose chains begin with its name.
//
// A part is written in one transaction, so there is no moment without rules. Counters survive when rules are written
// again. The table goes with the last part.
//
// A Table may be used by any number of goroutines. Table.Run restores what somebody removes; a goroutine of package
// link wakes it. Functions act in the network namespace of the process. The package imports vtep/link and vtep/internal/nft of this module,
// and nothing else. Linux only.
package hostrules
