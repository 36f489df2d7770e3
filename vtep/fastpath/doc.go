// Package fastpath is a frozen BPF fast path that overlayd does not use.
//
// Deprecated: use vtep.VTEP, whose fast path is in vtep/internal/datapath. This package keeps its released behaviour and gets
// no new features (ADR 0048).
//
// It caches forwarding decisions. Userspace decides once per pair of stations (forward.Tables.Leave and Arrive) and adds a
// map entry. Two programs then encapsulate and decapsulate the pair's packets in place. They pass everything else to
// userspace: packets without an entry; protocols other than TCP, UDP and ICMP echo; fragments, options and extension
// headers; packets above the path MTU; SYNs that need MSS clamping; ECN marks that must be copied inward; and UDP
// bursts whose receiver has requested trains (Table.Watch on its host, Table.Invite on the sender's). The programs drop
// a packet only if a helper fails after modifying it, and count these drops.
//
//	                     TAP in the host's namespace         TAP in a sandbox
//	leave (at the TAP)   encapsulate, send on the underlay   encapsulate, transit veth; uplink sends on the underlay
//	arrive (underlay)    decapsulate, TAP ingress            decapsulate, transit veth; downlink: TAP ingress
//
// Packets cross network namespaces through a transit veth pair: see link.Relay. Container traffic bypasses the TAP. A
// program on the container's bridge port (Ports) encapsulates, and downlink delivers directly to the container.
// Way.Port and Target.Port identify the ports.
//
// # Order
//
// A fast-path packet could overtake packets of its flow that are still on the slow path. To prevent that, flows are
// hashed onto thousands of ordering gates. The programs count the frames passed to userspace, excluding path probes,
// and userspace counts those it has handled. While the counts differ, the gate's flows take the slow path. Both sides
// must count the same packets, so the parser exists in BPF (program.inner) and in Go (Table.inner). A packet that the
// kernel drops in between would close a gate permanently: see Table.Settle. A gate opens when userspace has handed the
// packet to the kernel. If another core is still processing it, the next packet may arrive first, as it may whenever a
// sender migrates between cores.
//
// # The outer headers
//
// The headers and source port match the slow path (RFC 7348, section 5). The UDP checksum is zero, because a program
// cannot compute it for segments that do not exist yet. Every VTEP accepts that over IPv4. Over IPv6 the caller must
// first verify that the path and the peer do (RFC 6936).
//
// # Concurrency
//
// Leaving, LeftDone, Arriving, ArrivedDone, Invite, Withdraw and Count are lock-free and safe for concurrent use. Watch
// blocks its caller's goroutine. Other calls must be serialised. The package starts no goroutines.
//
// The programs use cilium/ebpf's assembler, so the repository holds no precompiled objects. leave.go and arrive.go read
// from top to bottom; program.go has the shared code. The package imports dataplane for names and types, and
// vtep/internal/datapath/bpf.
package fastpath
