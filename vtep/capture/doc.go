// Package capture captures packets with memory-mapped packet sockets (TPACKET_V3). Reading needs no system call or
// copy. When the ring is full, the kernel skips packets and counts them, so a slow reader never delays traffic.
//
// A filter runs in the kernel; see package filter.
//
// Concurrency: a Ring belongs to one goroutine. The package starts none. It imports nothing of this module. Linux only;
// a ring needs CAP_NET_RAW in the network namespace of its interface.
package capture
