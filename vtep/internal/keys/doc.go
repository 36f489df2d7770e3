// Package keys owns the keys of encrypted networks: which are in the forwarding tables, when they expire, and for
// which peers a new one is needed. Others negotiate them; see vtep.VTEP.OnKeysWanted.
//
// A Ring has its own lock, and any goroutine may use it. Run is the goroutine "keys". From the first key on it has a
// second one, "generation", which reads the kernel log. The package must not import vtep.
package keys
