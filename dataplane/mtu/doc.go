// Package mtu computes the encapsulation overhead. It defines a distinct type for each kind of packet size, so that
// they cannot be confused.
//
// UnderlayMTU is the MTU of the interface or route to a peer. PathMTU is the size proven to reach that peer, and is
// never larger. OverlayMTU is what remains for a container's IP packet, and MSS for its TCP payload.
//
//	|<--------------------------- PathMTU ---------------------------->|
//	+----------+-----+-------+----------------+----------+-----+---------+
//	| outer IP | UDP | VXLAN | inner Ethernet | inner IP | TCP | payload |
//	+----------+-----+-------+----------------+----------+-----+---------+
//	                         |<--------------- MaxFrame -------------->|
//	                                          |<----- OverlayMTU ----->|
//	                                                           |<-MSS->|
//
// Everything here is a pure function of its arguments: safe for concurrent use, no goroutines, no
// allocation apart from errors. The package imports nothing of this module; the terms of the overhead are
// written nowhere else.
package mtu
