// Package nat has the end-to-end tests of nodes behind NAT, of relays and of narrow paths. Each test builds one cluster with
// package testbed, and takes its steps in order.
//
//	kinds_test.go   all pairs of kinds of NAT, and the control plane
//	faults_test.go  open connections while addresses, mappings, relays and daemons go away
//	relay_test.go   what a relay sees, and for whom it forwards
//	tls_test.go     blocked UDP, and BenchmarkTLS
//	narrow_test.go  a cluster without NAT: a link of 1280 bytes, and a broken direct path
//	many_test.go    37 nodes, in make soak
//	stock_test.go   a small cluster on a distribution's kernel, in make stock
//
// The tests log how long a change took, and assert only that it happens. TestIsolationThroughRelay is in bench/interop, and the
// packages swarm and kubernetes each have a test behind NAT.
package nat
