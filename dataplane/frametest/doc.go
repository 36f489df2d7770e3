// Package frametest builds and checks frames for tests, independently of the code under test. gopacket writes and reads
// the headers, and the reference loop of RFC 1071 verifies checksums.
//
// A Builder stacks layers, outermost first, and fills in their next-protocol fields:
//
//	frame := frametest.Ethernet(dst, src).VLAN(7).IPv4(a, b).TCP(40000, 80).Payload(1400).Bytes()
//
// Each layer accepts functions that edit its gopacket fields. Lengths and checksums are always computed, so a test of
// malformed input edits the bytes afterwards. Shortcuts such as TCP4 and UDP6 take an Opts with useful defaults.
// Offload returns the frame as a TAP would, with a partial checksum and a virtio-net header. Segments is a simple
// reference implementation of GSO.
//
// Check decodes a frame strictly and fails the test on any length, checksum or reserved field that is
// wrong. Verify is the same with an error.
//
// A Builder panics on an impossible frame and belongs to one goroutine. The package is slow, allocates freely and
// starts no goroutines. Only tests may import it. Within this module it imports only dataplane/addr, and the constants
// and virtio-net struct of dataplane/header.
package frametest
