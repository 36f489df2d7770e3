package controlplane

import (
	"sync/atomic"

	"github.com/overlayd/overlayd/controlplane/internal/tunnel"
)

// Errors of SendDatagram.
var (
	ErrNoConnection = tunnel.ErrNoConnection // also if the other end runs release 0.6.0
	ErrQueueFull    = tunnel.ErrQueueFull
)

// dataPlane has the callbacks into the VTEP, which outlast a membership.
type dataPlane struct {
	receiver atomic.Pointer[func(node uint64, payload []byte)]
	traffic  atomic.Pointer[func() bool]
}

func (d *dataPlane) receive(node uint64, payload []byte) {
	if f := d.receiver.Load(); f != nil {
		(*f)(node, payload)
	}
}

// inUse is true without a callback: what the node cannot see does not count as idle.
func (d *dataPlane) inUse() bool {
	f := d.traffic.Load()
	return f == nil || (*f)()
}

// SendDatagram sends up to 65535 bytes over a TLS connection: from a node to one of its hubs, or from a hub to a node. node is the numeric
// ID. It copies the payload and never blocks.
func (n *Node) SendDatagram(node uint64, payload []byte) error {
	m := n.member.Load()
	if m == nil {
		return ErrNoConnection
	}
	return m.tunnel.SendDatagram(node, payload)
}

// ReceiveDatagrams sets the receiver for SendDatagram of other nodes, whose certificates prove their IDs. One goroutine for each connection
// calls it. The payload is valid during the call.
func (n *Node) ReceiveDatagrams(receive func(node uint64, payload []byte)) {
	n.dataPlane.receiver.Store(&receive)
}

// FollowTraffic sets the function that reports whether this host has overlay traffic. Without traffic, a node behind NAT pings and polls
// far less often. inUse is called several times a second, and must be fast.
func (n *Node) FollowTraffic(inUse func() bool) { n.dataPlane.traffic.Store(&inUse) }
