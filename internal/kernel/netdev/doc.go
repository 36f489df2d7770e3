// Package netdev lists network devices. Callers add their own conclusions to its Device.
//
// The functions act in the network namespace of the calling thread. They repeat an interrupted dump. If every attempt is interrupted,
// they give the last result together with an error, which nldump.IgnoreInterrupted drops.
//
// There is no state and there are no goroutines. The package imports only nldump and rtnl of this module. Linux only.
package netdev
