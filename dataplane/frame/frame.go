package frame

import "github.com/overlayd/overlayd/dataplane/header"

// Headroom is the number of bytes reserved before each frame, so that the VXLAN header can be prepended without a copy.
const Headroom = header.VXLANLen

// Frame is one frame read from a TAP queue: an Ethernet frame within the MTU, or a superframe (GSO packet).
//
// Buf starts Headroom bytes before the Ethernet header. It belongs to the queue and is valid until the queue's next
// read. Until then, the consumer may modify all of it.
type Frame struct {
	Buf     []byte
	Offload header.VirtioNet
	// Congested asks for a congestion signal to the sender: an ECN mark, or else the loss of one segment.
	Congested bool
}

// Bytes returns the frame from its Ethernet header on.
func (f *Frame) Bytes() []byte { return f.Buf[Headroom:] }
