// Package inject is a frozen way to send superframes, which overlayd does not use.
//
// Deprecated: use vtep.VTEP, whose fast path is in vtep/internal/datapath. This package keeps its released behaviour and gets
// no new features (ADR 0048).
//
// It passes encapsulated superframes to the kernel without segmenting them. As with the kernel's VXLAN device, the NIC
// segments them, or they cross a virtual link whole.
//
// An injection is one write to this package's own TAP. It consists of a 24-byte virtio-net header with tunnel fields,
// the outer Ethernet, IP and UDP headers, the VXLAN header and the superframe. Checksums are offloaded. A Path holds
// the outer headers and the underlay device for one peer.
//
// A BPF program on the TAP's tc ingress hook redirects each packet with bpf_redirect_neigh. The kernel looks up the
// route and the neighbour, and queues the packet on the underlay device, all within the write. IP forwarding need not
// be on. The packet bypasses netfilter's forward and output chains.
//
// The source address in the Ethernet header tells the program which device to use: bytes 2 to 5 hold its index. It
// never leaves the host, because the kernel writes its own Ethernet header. If the index is that of the TAP, the
// program sends the packet back to the reader of the TAP. Open uses that to find out whether the kernel can do all
// this.
//
// Descriptors hold the TAP and the program, so both are removed when the process exits or crashes.
//
// Kernels before 6.16 could crash on a tunnelled superframe whose headers contradict each other. So Writer.Write
// checks every header and refuses inconsistent ones.
//
// The package starts no goroutines. A Writer belongs to one goroutine; any may use a Device or a Path. The package
// imports dataplane, vtep/internal/nexthop and nothing else of this module. Linux only.
package inject
