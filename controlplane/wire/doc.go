// Package wire implements the control port, the TCP port for calls between nodes. Its TLS 1.3 listener dispatches each
// connection by ALPN protocol (RFC 7301). Network.Connect is the client side.
//
// A connection is dispatched only after its handshake completes and Config.Check accepts it. Unauthenticated clients
// are limited in handshake time and size, concurrent handshakes, and connections without a certificate, per source and
// in total. At a global limit the oldest connection is evicted, because legitimate handshakes are short.
//
// Goroutines: Listener.Run is the accept loop. It starts one "handshake" per connection and one "stop", which waits for
// the context, and it waits for all of them. First starts one "attempt" per address and cancels them on return without
// waiting. The caller of Accept owns the connection.
//
// A Listener is safe for concurrent use. The package does not interpret certificates and must not import identity or
// any other part of controlplane.
package wire
