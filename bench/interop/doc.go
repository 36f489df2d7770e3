// Package interop holds the end-to-end tests. They run the real daemon in network namespaces, with real TAPs and a real
// underlay, next to the kernel's vxlan device. It has no product code.
//
// The tests check what users see. Data arrives intact and in order at every size, over IPv4 and IPv6, with link
// offloads on and off. Bad input is counted under its drop reason and has no other effect. The host is left as it was
// found. Packets on the wire are captured, decoded independently by gopacket and checked against the standards field by
// field (see wire in wire_test.go).
//
// Labs come from bench/testbed and traffic from bench/load. The tests have the build tag e2e or soak, and do not call
// t.Parallel. They need root. Without it they are skipped, or fail if CI=true.
//
// Goroutines: a reader per capture (see bench/capture), and a waiter that reaps each daemon started by a test. TestMain
// fails if any leaks.
package interop
