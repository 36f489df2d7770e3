// Package smoke holds the cluster tests of `make test`. They run the real programs as `make lab` does, so they need no other
// program, and no root where the machine allows user namespaces. It has no product code.
//
// The tests start no goroutines. The package imports only bench/internal/programtest and vtep/link/linktest.
package smoke
