// Package sysctl reads and writes the kernel's settings.
//
// A name is a path below /proc/sys, such as "net/ipv4/conf/eth0.7/rp_filter". A dot is never a separator, because device names may
// contain dots. Names below net refer to the network namespace of the calling thread.
//
// There is no state and there are no goroutines. The package imports only procfile of this module. Linux only.
package sysctl
