// Package revert detects signs that this virtual machine was resumed from a snapshot. Counters in memory have then
// gone back, and AES-GCM nonces would repeat.
//
// The kernel does not expose the VM generation ID. Only Linux 6.8 sent a uevent when it changed, and the generation
// of the vDSO's random number generator also changes with each periodic reseed. The kernel log is the one place where
// all kernels since 5.18 report it.
//
// A Clock belongs to one goroutine. The package starts no goroutines and imports nothing of this module.
package revert
