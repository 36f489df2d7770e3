// Package tables is the fast path: BPF maps that mirror the forwarding tables, and the programs that forward by them.
//
// Userspace decides everything. It writes each station, address, permit and peer into a map before any traffic comes. The
// programs repeat the checks of forward.Tables.Leave and Arrive, and wrap or unwrap a packet where it is. They pass everything
// else on to the workers, which forward it or count the drop. Encrypted networks have no entries.
//
//	program          hook                                  job
//	overlayd_port    ingress of a container's port         wraps and sends to the relay; answers ARP and ND (leave.go, answer.go)
//	overlayd_leave   egress of a TAP                       wraps and sends to the relay, or to the underlay device (leave.go)
//	overlayd_uplink  ingress of the relay on the host      sends to the underlay device (relay.go)
//	overlayd_arrive  ingress of an underlay device         unwraps and sends to the relay, or up from a TAP of the host (arrive.go)
//	overlayd_down    ingress of the relay in the sandbox   sends to a container, or up from the TAP (relay.go)
//
// # With and without the daemon
//
// While the daemon runs, the programs forward only plain packets: TCP, UDP and ICMP echo, without options, extension headers or
// fragments. The daemon writes a heartbeat. Once that has expired the programs are headless, and also forward what they would
// leave to the workers: fragments, other IP protocols, and superframes that the kernel has to segment. They clamp the MSS
// themselves. The source checks are the same in both modes.
//
// The programs serve a network only while its anchor exists. The anchor is a device in a devmap, from which the kernel
// removes it when the device goes. With the relay as its anchor a network outlives the daemon, and with the TAP it does not.
//
// A process never forwards by the maps of another one, so their layout may change between releases. Only relay.go and
// predecessor.go have parts that must stay.
//
// # Order
//
// A packet on the fast path would overtake those of its flow that the workers still have. So each flow hashes to a gate. The
// programs count there the plain packets that they leave to the workers, and the workers count those that they have handled. The
// gate is closed while the workers are behind. Both sides must count the same packets, so the parser exists in BPF (parse.go)
// and in Go (gates.go). Headless programs ignore gates.
//
// # Outer headers
//
// They are those of the workers, with the same source port, but without a UDP checksum: no program can compute that for segments
// that do not exist yet. Over IPv6 the caller must first find out that the path accepts this (RFC 6936).
//
// # Concurrency
//
// Any goroutine may call the methods. Left and Arrived take no lock. A nil *Tables stands for a fast path that is off. The
// package starts no goroutines; Tables.Run has one of its caller's. It must not import vtep.
package tables
