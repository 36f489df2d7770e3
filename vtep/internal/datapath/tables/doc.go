// Package tables is the fast path: BPF maps that mirror the forwarding tables, and the programs that forward by them.
//
// Userspace makes all decisions. It writes each station, address, permit and peer into a map before any traffic
// arrives. The programs repeat the checks of forward.Tables.Leave and Arrive, and encapsulate or decapsulate packets in
// place. They pass everything else to the workers, which forward it or count the drop. They never encapsulate or
// decapsulate for an encrypted network.
//
// Package datapath shows how a packet passes the programs. Each has one file, with pseudo-C at its top:
//
//	port.go, leave.go, uplink.go   outgoing packets
//	arrive.go, down.go             incoming packets
//	steps.go                       the steps that several programs share
//	flows.go                       the steps for containers with a network policy
//	shortcut.go                    from port to port on this host
//	reasons.go                     the counters that say why packets go to the workers
//	layout.go                      the maps, the transit veth, the registers and the stack
//
// The other files are the daemon's side of the maps.
//
// # With and without the daemon
//
// While the daemon runs, the programs forward only plain packets: TCP, UDP and ICMP echo, without options, extension headers or
// fragments. The daemon writes a heartbeat. Once that has expired the programs are headless, and also forward what they would
// leave to the workers: fragments, other IP protocols, and all GSO packets. They clamp the MSS
// themselves. The source checks are the same in both modes.
//
// The programs serve a network only while its anchor exists. The anchor is a device in a devmap, whose entry the kernel
// removes when the device is deleted. A network anchored to its transit veth outlives the daemon; one anchored to its
// TAP does not.
//
// A process never forwards with the maps of another, so their layout may change between releases. Only the conventions of
// the transit veth (layout.go) and predecessor.go must stay compatible.
//
// # The host's firewall
//
// The programs bypass netfilter. If its rules may drop the datagrams of a peer, the peer's route has a Filter, and the programs
// forward only with a lease (leases.go). Packets without one take the sockets, where the kernel applies the rules. A worker
// that sends or receives such a datagram grants the lease for its network, peer and direction. Networks that the rules
// certainly accept are exempt. Each source address of a peer has its own Filter.
//
// # Order
//
// A fast-path packet could overtake packets of its flow that are still queued for the workers. So each flow hashes to
// an ordering gate. There the programs count the plain packets that they pass to the workers, and the workers count
// those they have handled. The gate is closed while the workers are behind. Both sides must count the same packets, so
// the parser exists in BPF (steps.go) and in Go (gates.go). Headless programs ignore gates.
//
// # Outer headers
//
// The headers and source port match the workers'. The UDP checksum is zero, because a program cannot compute it for
// segments that do not exist yet. Over IPv6 the caller must first verify that the path accepts this (RFC 6936).
//
// # Concurrency
//
// The methods are safe for concurrent use. Left takes no lock; Sent and Arrived do only if a route has a Filter. A nil *Tables
// means that the fast path is off. The package starts no goroutines; Tables.Run uses its caller's. It must not import vtep.
package tables
