// Package nat writes the nftables rules of the host for egress and published ports on bridged networks. It keeps the names that
// earlier releases exported. The rules themselves are in internal/netfilter/ruleset, and a VTEP writes them by itself.
//
// Functions act on the network namespace of the calling thread, which the caller has locked or which is that of the
// process. Any goroutine may call them, one at a time for each namespace. A Keeper with Changed has the goroutine
// "nftables watch". Linux only.
//
// Deprecated: set Attachment.Router and Attachment.Published of package vtep. No program of this module uses the package.
package nat
