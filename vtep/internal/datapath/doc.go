// Package datapath is the map of the fast path: BPF programs that forward packets without the workers. It has no code. Start here, and
// then open the file of a program, which begins with its pseudo-C.
//
// A container's packet takes this way:
//
//	container -> overlayd_port -> transit veth -> overlayd_uplink -> uplink
//	uplink -> overlayd_arrive -> transit veth -> overlayd_down -> container
//
// A program passes on what it cannot forward. Outgoing packets then reach the TAP, and incoming ones a UDP socket. Workers read both.
//
//	program          hook                                       file              job
//	overlayd_port    a container's port, ingress                tables/port.go    encapsulates or delivers locally; answers ARP and ND
//	overlayd_leave   TAP, egress                                tables/leave.go   encapsulates for host TAPs and the bridge
//	overlayd_uplink  transit veth on the host, ingress          tables/uplink.go  sends to the uplink
//	overlayd_arrive  uplink, ingress                            tables/arrive.go  decapsulates; steer/arrive.go chooses the socket
//	overlayd_down    transit veth, bridge namespace, ingress    tables/down.go    sends to a container or the TAP
//	overlayd_flow    a port with a network policy, egress       tables/flows.go   notes what the bridge's rules have accepted
//	overlayd_lookup  sk_lookup of the host                      steer/lookup.go   chooses the socket for GRO
//
// The packages, each with a doc.go:
//
//	tables  the programs that forward, and the maps that mirror the forwarding tables
//	hooks   keeps those programs attached, and takes over from an earlier process
//	steer   shares the VXLAN port with a socket of the kernel, for GRO and for other VXLAN devices
//	bpf     the assembler, and attachment by tcx or classic tc; bpf/bpftest passes packets to a program
//
// vtep/internal/peers decides which peers the programs may reach, by what vtep/internal/nexthop finds. docs/architecture.md lists the
// packets that take the slow path. vtep/fastpath, vtep/pairs and vtep/inject are an older fast path that the daemon does not run.
//
// The package starts no goroutines and imports nothing. None of those below it may import vtep.
package datapath
