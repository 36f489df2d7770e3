// Package osthread runs code that changes its operating system thread for good, such as its namespaces.
//
// Disposable starts one goroutine and waits for it. The package imports nothing of this module.
package osthread
