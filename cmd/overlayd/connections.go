package main

import (
	"errors"
	"sync/atomic"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/dataplane/forward"
)

// hubConnections gives the VTEP the TLS connections of the control plane. A VTEP with static networks is opened before that, but does
// not run yet.
type hubConnections struct {
	cp atomic.Pointer[controlplane.Node] // nil if clustering is disabled
}

// Send implements vtep.Connections.
func (c *hubConnections) Send(node uint64, message []byte) forward.DropReason {
	cp := c.cp.Load()
	if cp == nil {
		return forward.TLSNoConnection
	}
	switch err := cp.SendDatagram(node, message); {
	case err == nil:
		return forward.NotDropped
	case errors.Is(err, controlplane.ErrQueueFull):
		return forward.TLSQueueFull
	case errors.Is(err, controlplane.ErrNoConnection):
		return forward.TLSNoConnection
	}
	return forward.SendFailed
}

// Receive implements vtep.Connections.
func (c *hubConnections) Receive(receive func(node uint64, message []byte)) {
	if cp := c.cp.Load(); cp != nil {
		cp.ReceiveDatagrams(receive)
	}
}
