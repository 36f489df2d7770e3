package controlplane

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/tunnel"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// slowestAllowance extends a call on a line that this node cannot measure. It covers five round trips behind a queue of 5 s.
const slowestAllowance = 25 * time.Second

// openTunnel makes this member's calls to placeholder addresses go through the hubs.
func (m *member) openTunnel() {
	m.tunnel = tunnel.New(tunnel.Config{
		Self: m.self.ID, Connect: m.connectHub, InUse: m.node.dataPlane.inUse, Receive: m.node.dataPlane.receive, Log: m.log,
	})
	m.peers.HasHubs, m.peers.Line = m.tunnel.HasHubs, m.tunnel
	m.peers.Network = m.peers.Network.WithPlaceholders(func(ctx context.Context, to netip.Addr) (net.Conn, error) {
		return m.tunnel.Dial(ctx, to, tunnel.Control)
	})
	m.hubsDue = m.sync.Changes()
	m.updateHubs()
}

func (m *member) updateHubs() {
	hubs, _ := m.peers.Replica.HubIDs()
	m.tunnel.SetHubs(hubs, m.peers.BehindNAT())
}

// followHubs tells the tunnel of changes, until ctx ends.
func (m *member) followHubs(ctx context.Context) {
	for more := true; more; more = loop.Wait(ctx, m.hubsDue, loop.Idle) {
		m.updateHubs()
	}
}

// connectHub accepts an overdue certificate, because each call through the hub checks the certificates of its own ends.
func (m *member) connectHub(ctx context.Context, id string) (*tls.Conn, error) {
	hub := m.peers.Replica.Node(id)
	if hub == nil {
		return nil, fmt.Errorf("node %s has left the cluster", id)
	}
	addresses := m.peers.Controls(hub)
	if peer.IsManager(hub) && m.lostManagers() { // on a slow line, the search for it would take most of a minute
		addresses = append(addresses, m.likelyName(hub)...)
	}
	return wire.First(ctx, addresses, func(ctx context.Context, address string) (*tls.Conn, error) {
		return m.peers.Dial(ctx, identity.Expect{NodeID: id, Overdue: true}, address, peer.ProtocolTunnel)
	})
}

// serveAsHub serves the nodes that connect, until the listener is closed and ctx ends. The listener admits only members.
func (m *member) serveAsHub(ctx context.Context, listener net.Listener) {
	var serving sync.WaitGroup
	defer serving.Wait()
	for {
		accepted, err := listener.Accept()
		if err != nil {
			return
		}
		conn := accepted.(*tls.Conn)
		caller, err := identity.Peer(conn.ConnectionState())
		if err != nil {
			_ = conn.Close() // no data was exchanged
			continue
		}
		m.peers.CalledFrom(caller.NodeID, conn.RemoteAddr().String())
		serving.Go(func() { m.tunnel.Serve(ctx, conn, caller.NodeID) })
	}
}

// Allowance returns what the slowest line adds to a call between this node and another. It follows the round trips of the connections to
// the hubs, and is 0 in a cluster without hubs. A caller with a deadline of its own adds it.
func (n *Node) Allowance() time.Duration {
	m := n.member.Load()
	if m == nil {
		return 0
	}
	return m.tunnel.LongestAllowance()
}
