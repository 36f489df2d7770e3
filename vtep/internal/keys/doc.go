// Package keys manages the keys of encrypted networks. It installs them in the forwarding tables, expires them, and
// reports which peers need a new one. It does not negotiate keys; see vtep.VTEP.OnKeysWanted.
//
// A Ring has its own lock, and any goroutine may use it. Run is the goroutine "keys". From the first key on it has a
// second one, "generation", which reads the kernel log. The package must not import vtep.
package keys
