// Package nft opens connections to nftables that cannot hang.
//
// Functions act on the network namespace of the calling thread. Any goroutine may call them, and the package starts none. It
// imports nothing of this module. Linux only.
package nft
