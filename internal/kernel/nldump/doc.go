// Package nldump repeats a netlink dump that a concurrent change has interrupted.
//
// The kernel marks such a dump with NLM_F_DUMP_INTR. It may lack entries, so an existing device or route would look missing.
// lists.go has the common dumps of package netlink. Any other dump goes inside Retry or BestEffort.
//
// There is no state and there are no goroutines. The package imports nothing of this module.
package nldump
