// Package forward makes the forwarding decision for every frame: a destination or a drop reason.
//
// Egress turns batches of frames from a TAP into sends, each of which is one sendmsg call. Ingress turns batches of
// received buffers into TAP writes. Neither makes system calls, logs or reads a clock: callers pass the time.
//
// Terms. A station is anything with a MAC address. A superframe is a GSO packet. A train is a UDP GSO or GRO batch of
// equal-sized datagrams.
//
// Counting. The unit is the wire frame, so a superframe counts once per segment. For every network
//
//	TAPIn + UnderlayIn + Created = TAPOut + UnderlayOut + the sum over all drop reasons
//
// once all sends and writes have been reported. Created counts the extra copies from head-end replication, extra
// segments and fragments, and ICMP errors. An ARP or ND request answered from the neighbour table counts as TAPIn, and
// its reply as TAPOut.
//
// Path MTU. A frame that exceeds the path MTU is resegmented, fragmented or answered with an ICMP error (repair.go).
// So is a received frame that exceeds the MTU of the local bridge (oversize.go). Its error counts as TAPIn.
// The MSS of every SYN is clamped to the path, in both directions.
//
// Relays and pieces. A datagram may pass one relay (relay.go), and may arrive in pieces (reassembly.go). The sending code adds both
// headers, because they do not depend on the frame.
//
// Isolation. On an isolated network every station is registered, and both the sending and the receiving host drop
// spoofed frames (isolate.go). A Limiter caps a network's flood rate.
//
// Batching. The small frames of several TCP connections can share a send, if the network is encrypted or the VTEP has agreed. They
// get one source port (sourceport.go) and one length (padding.go).
//
// Pairs. Leave and Arrive return one verdict for all plain packets between two stations. They state in Go what the BPF
// programs of the fast path check. Tables also counts that traffic (pair.go).
//
// Concurrency. An Egress or Ingress belongs to one goroutine. Tables, Networks, Limiters and Counters are shared
// between workers and with the code that updates them. Only the reassembly takes a lock. Each worker can
// have its own traffic counters (shares.go).
//
// The package imports only the other packages of dataplane.
package forward
