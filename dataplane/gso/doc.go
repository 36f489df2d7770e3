// Package gso implements segmentation and checksum offload in software. It also splits TCP segments and fragments IPv4
// packets that exceed the path MTU.
//
// Terms. A superframe is a GSO packet: a TCP segment or UDP datagram larger than the MTU, with a GSO size that gives
// the payload per frame. Split returns two pieces per frame: new headers in an Arena, and a slice of the original
// payload. It reads the payload once, for the checksum. Fragment returns the same form without reading the payload.
// Train copies the payload and returns one piece per frame, laid out contiguously for UDP GSO.
//
// Everything is a plain function over memory that the caller owns: no goroutines, no allocation. The package
// imports the wire formats, the checksum and the parse result, nothing else.
package gso
