// Package fq is the queue discipline of a worker: flow queueing with CoDel, after RFC 8290.
//
// The kernel's TAP queues and sockets are FIFOs without a time limit. When a Trigger finds that this hurts, the worker
// reads ahead into a Scheduler, which chooses what it forwards next:
//
//	Lane    a TAP queue or socket; it limits the memory, and the rest waits in the kernel
//	Class   the lanes of a network's TAP, or of an underlay address; busy classes get equal shares
//	flow    the packets of a class with the same hash; busy flows get equal parts of that share
//
// Classes and flows that use less than their share are sparse, and go first (ring.go). A flow with a standing queue
// gets congestion signals (codel.go). The package drops nothing: it sets Congested, and package forward marks or drops
// the packet and counts that. docs/adr/0047-workers-queue-by-flow.md has the reasons.
//
// Each value belongs to one goroutine. The package starts none, reads no clock, and allocates only when it holds more packets
// than ever before. It imports only dataplane.
package fq
