// Package load generates traffic between network namespaces and checks what arrives, without external tools. It offers
// ICMP and ICMPv6 echo, bulk TCP with SHA-256 verification, UDP streams and size sweeps, broadcast and multicast, round
// trips, sequential and concurrent connections, and gratuitous ARP to a VTEP. A Client and a Server may run on two
// hosts. For all other measurements, both ends run in this process. Each opens its socket inside its namespace, and can
// then use it from any thread.
//
// The results include the cost of the generators, which share the CPUs with the overlay. To keep it low, TCP moves 256
// KB per call and UDP 64 datagrams. Round trips use blocking system calls that bypass Go's poller and scheduler, and each
// end raises GOMAXPROCS by one meanwhile. Reads and datagrams cause no allocations.
//
// # Concurrency
//
// Each function runs one measurement and waits for its goroutines before it returns. Measurements may run concurrently.
// TCP starts a sender and a receiver per flow and direction, and a watchdog for stalled transfers. UDP starts a sender
// and receives on the caller's goroutine. Sweep and RoundTrip start an echo server. Rush starts a server and a client
// per namespace. A trial of the packet rate starts a sender for every second core, up to 8.
// Blocking calls wake every 50 ms to check the context.
//
// Linux only. The daemon imports this package, so it must not import the rest of bench.
package load
