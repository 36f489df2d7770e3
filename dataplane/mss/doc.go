// Package mss clamps the MSS option in TCP handshakes, so that segments fit the path regardless of either side's
// interface MTU (RFC 9293, section 3.7.1).
//
// Everything is a plain function over memory that the caller owns: no goroutines, no allocation. The package imports the
// wire formats, the checksum and the MTU types, nothing else.
package mss
