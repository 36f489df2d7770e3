// Package stream carries a few kilobytes in order over datagrams that may be lost, repeated or replayed. It is enough for one TLS
// handshake and one request. It has no congestion control and no end of file, because a stream is short, and TLS marks the end.
//
// A segment has this header, in big endian:
//
//	 0      flags: 1 it comes from the dialer, 2 it asks for all that has not been acknowledged
//	 1..8   the dialer's ID, random for each stream
//	 9..16  the acceptor's ID, or 0 until the dialer knows it
//	17..18  offset of the data
//	19..20  bytes received so far
//	21..    data
//
// The acceptor answers a segment of an unknown stream with a bare header, which offers a random ID. The stream opens when the dialer
// repeats that ID, and each ID opens one stream. A replayed segment therefore opens none, and its answer is no larger than itself.
// Only the dialer has a timer, so the acceptor falls silent with it.
//
// A Mux keeps one stream to and one from each peer. Its caller must authenticate the segments, and pass only those of known peers.
//
// All methods are safe for concurrent use. The package has timers and no goroutines. It imports nothing of this module.
package stream
