// Package bpftest passes single packets to tc programs, for tests.
//
// Runner.Run uses BPF_PROG_TEST_RUN. That takes at most a page of data and cannot set a GSO type, so Runner.Send passes a
// real packet instead. Tun does that for programs that expect no Ethernet header.
//
// A Runner belongs to one test, which is locked to a network namespace of its own. The package starts no goroutines.
// Only tests may import it, and it must not import vtep.
package bpftest
