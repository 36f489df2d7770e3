// Package linktest provides network namespaces and related helpers for tests. Everything is cleaned up when the test
// ends, even if it fails.
//
// A test in a namespace is locked to its thread. Its child processes inherit the namespace, but its goroutines do not.
// Alone runs a test in a separate process that is entirely in a new namespace.
//
// Serve starts two goroutines, which end with the test; nothing else starts any. The package imports nothing of this module, so
// that package link can use it too, and product code must not import it. Linux only.
package linktest
