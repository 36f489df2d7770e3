// Package capture captures packets with their offload metadata: partial checksums and GSO. A test can then distinguish
// an offloaded packet from a corrupt one.
//
// This matters on links between namespaces, because a veth delivers offloaded packets unfinished.
//
// # Concurrency
//
// Each Capture has one goroutine, reader, which calls the handler sequentially until Stop. Stats and Backlogged are safe for
// concurrent use.
//
// Linux only, and needs CAP_NET_RAW in the namespace. The package imports nothing of this module but
// dataplane/header, for the struct of the virtio-net header.
package capture
