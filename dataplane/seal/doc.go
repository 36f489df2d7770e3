// Package seal encrypts and authenticates datagrams between two hosts. It defines the wire format, the keys and replay
// protection. Seal and open are the AEAD operations.
//
// # Keys
//
// A Key covers one direction. The receiver chooses its Index and installs it before the sender learns it, so every
// datagram can be decrypted. Derive mixes random bytes from both sides, so neither can force the other to reuse a key.
// The sender uses the key as a Sealing, and the receiver as an Opening.
//
// # Datagrams
//
// A sealed datagram is Overhead bytes longer than the VXLAN datagram in it. Numbers are big endian.
//
//	0       0: the VXLAN I flag is clear, so other VTEPs discard the datagram
//	1..3    "ovs"
//	4..7    index of the key
//	8       lane: the sending worker
//	9..15   sequence number within the lane
//	16..    the VXLAN datagram, encrypted with AES-256-GCM
//	last 16 authentication tag
//
// The nonce is a 4-byte salt derived from the key, followed by bytes 8 to 15. This authenticates the header implicitly:
// changing the lane or sequence number changes the nonce, and changing the index changes the key.
//
// # Concurrency
//
// Each sending worker has its own Lane. Any number of goroutines may share an Opening, each with its own Opener. The
// package takes no locks, does not allocate per datagram, reads no clock and starts no goroutines.
//
// The package imports nothing of this module.
package seal
