package vtep

import (
	"context"
	"net/netip"

	"github.com/overlayd/overlayd/vtep/internal/trace"
)

// This file holds the released names whose code is in package internal/trace.

type (
	// Packet describes an IP packet by the fields that decisions depend on.
	Packet = trace.Packet
	// Container is a container's end of an attachment as it is now.
	Container = trace.Container
	// Departure is what would become of a packet now, from a container to the underlay.
	Departure = trace.Departure
	// Arrival is what would become of a datagram now on the host that receives it.
	Arrival = trace.Arrival
	// Passage is what this host would do now with a packet that it receives or routes.
	Passage = trace.Passage
	// Spotter watches for one packet: at both ends of a container's veth, and among the drops of this host.
	Spotter = trace.Tracer
	// Shot is a test packet that a container is about to send.
	Shot = trace.TestPacket
	// CaptureConfig says which packets are to be captured.
	CaptureConfig = trace.CaptureConfig
	// Captured is a packet that a station of this host has sent or received, or that was dropped here.
	Captured = trace.Captured
	// Captures is what has been captured since the last time.
	Captures = trace.Captures
)

// ErrCaptures means that as many captures run as may.
var ErrCaptures = trace.ErrCaptures

// ParsePacket reads an IP packet that holds a ping, or TCP or UDP.
func ParsePacket(b []byte) (Packet, error) { return trace.ParsePacket(b) }

// Depart predicts what becomes of a packet that the container of an endpoint of this host sends. Its kernel chooses the source
// address if p has none. The error wraps ErrNoNetwork, or says that there is no such endpoint.
func (v *VTEP) Depart(network, id string, p Packet) (*Departure, error) {
	return v.trace.Depart(network, id, p)
}

// Arrive predicts what becomes of a datagram from the outer source from, for the container of an endpoint. sealed says that it
// would come encrypted, though datagram is not. The errors are those of Depart, or say that the datagram holds no IP packet.
func (v *VTEP) Arrive(network, id string, from netip.Addr, datagram []byte, sealed bool) (*Arrival, error) {
	return v.trace.Arrive(network, id, from, datagram, sealed)
}

// Deliver adds to a what becomes of an IP packet that the bridge has for the container of an endpoint.
func (v *VTEP) Deliver(a *Arrival, network, id string, packet []byte) error {
	return v.trace.Deliver(a, network, id, packet)
}

// Pass predicts what becomes of a packet that arrives at a device of this host. "" stands for the device of the route back, or
// for none if the host sends the packet itself.
func (v *VTEP) Pass(device string, p Packet) (*Passage, error) { return v.trace.Pass(device, p) }

// Spot starts to watch for a packet, which has all fields set but DstPort of a ping. Close ends that. The errors are those of Depart.
func (v *VTEP) Spot(network, id string, p Packet) (*Spotter, error) {
	return v.trace.Trace(network, id, p)
}

// Aim opens a socket in the container of an endpoint, from which Fire sends a ping, an empty datagram, or the SYN of a connection
// that is closed again. The errors are those of Depart, or of the container's kernel.
func (v *VTEP) Aim(network, id string, p Packet) (*Shot, error) {
	return v.trace.Prepare(network, id, p)
}

// Capture passes packets to each until ctx ends, or until each fails, whose error it returns. Networks and containers may come and
// go meanwhile. The error wraps ErrCaptures if as many run as may.
func (v *VTEP) Capture(ctx context.Context, cfg CaptureConfig, each func(Captures) error) error {
	return v.trace.Capture(ctx, cfg, each)
}
