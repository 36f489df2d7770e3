// Package inject hands whole superframes to the kernel. The network card segments them, or nobody does, as with
// packets of the kernel's own VXLAN device.
//
// The daemon uses only Survey, which tells the fast path how packets reach a peer. Device, Path and Writer are for other
// programs (ADR 0030).
//
// Terms. An injection is one write to this package's own TAP. It has a virtio-net header in the 24-byte form that
// describes a tunnelled superframe, then Ethernet, IP and UDP headers made here, then the uncut superframe behind its
// VXLAN header. Its checksum is left to the hardware. A Path is the way to one peer: the headers, and the underlay
// device.
//
// The TAP leads nowhere. A BPF program at its tc ingress gets each packet. It makes the kernel look up the route and
// the neighbour on the underlay device and put the packet into that device's queue (bpf_redirect_neigh), all within
// the write. Forwarding need not be on. The packet passes no rules for forwarded packets, and no output chains, which
// only packets of sockets pass.
//
// The source address in the Ethernet header tells the program which device to use: bytes 2 to 5 hold its index. It
// never leaves the host, because the kernel writes its own Ethernet header. If the index is that of the TAP, the
// program sends the packet back to the reader of the TAP. Open uses that to find out whether the kernel can do all
// this.
//
// The TAP and the program are held by descriptors and go with the process, however it ends.
//
// Kernels before 6.16 could crash on a tunnelled superframe whose headers contradict each other. So Writer.Write
// checks every header and refuses inconsistent ones.
//
// The package starts no goroutines. A Writer belongs to one goroutine; any may use a Device or a Path. The package
// imports dataplane and nothing else of this module. Linux only.
package inject
