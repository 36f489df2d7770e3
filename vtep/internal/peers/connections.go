package peers

import (
	"net/netip"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// connections translates between the names of nodes and the IDs by which their TLS connections know them. It takes no lock.
type connections struct {
	send  func(node uint64, message []byte) forward.DropReason // Config.SendTLS
	index atomic.Pointer[nodeIndex]                            // nil = there are no hubs
}

type nodeIndex struct {
	ids   map[netip.Addr]uint64
	names map[uint64]netip.Addr
}

// follow rebuilds the index after the nodes or the hubs have changed.
func (c *connections) follow(cl *cluster) {
	if c.send == nil || len(cl.hubs) == 0 {
		c.index.Store(nil)
		return
	}
	index := &nodeIndex{ids: map[netip.Addr]uint64{}, names: map[uint64]netip.Addr{}}
	for _, name := range cl.served() {
		id := cl.nodes[name].ID
		index.ids[name], index.names[id] = id, name
	}
	c.index.Store(index)
}

// to returns the TLS connection to a node.
func (c *connections) to(name netip.Addr) underlay.Connection {
	return func(message []byte) forward.DropReason {
		index := c.index.Load()
		if index == nil || index.ids[name] == 0 {
			return forward.TLSNoConnection
		}
		return c.send(index.ids[name], message)
	}
}

// sendProbe is pathmtu.Config.SendTLS. A full queue counts as packet loss, not as an error.
func (c *connections) sendProbe(name netip.Addr, payload []byte) error {
	if c.to(name).Send(payload) == forward.TLSNoConnection {
		return pathmtu.ErrNoConnection
	}
	return nil
}

// NameOf returns the name of the node at the other end of a TLS connection. An unknown node gets its placeholder, so that it cannot pass
// for another. NameOf takes no lock.
func (t *Table) NameOf(node uint64) netip.Addr {
	if index := t.connections.index.Load(); index != nil && index.names[node].IsValid() {
		return index.names[node]
	}
	return addr.Placeholder(node)
}
