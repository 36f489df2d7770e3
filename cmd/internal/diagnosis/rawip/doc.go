// Package rawip has what the raw and packet sockets of the diagnosis share: reading IP and ICMP, addresses, and filters.
//
// It keeps no state and starts no goroutines. It imports nothing else of cmd. Linux only.
package rawip
