package manager

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// streamLayer carries Raft over the control port.
type streamLayer struct {
	peers *peer.Client
	fence *Fence
	conns chan net.Conn
	open  context.Context // ends with Close
	close context.CancelFunc
}

func newStreamLayer(peers *peer.Client, fence *Fence) *streamLayer {
	open, cancel := context.WithCancel(context.Background())
	return &streamLayer{peers, fence, make(chan net.Conn), open, cancel}
}

// Accept waits for a connection of another manager.
func (l *streamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

// Dial connects to another manager, which has to prove its identity.
func (l *streamLayer) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cfg := l.peers.Creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER, Overdue: true})
	return peer.NetConn(l.peers.Network.ConnectAny(ctx, l.peers.AddressesOf(peer.Manager{Address: string(to)}), cfg, peer.ProtocolRaft))
}

// DialServer connects to a manager at any of its addresses: see consensus.ServerDialer.
func (l *streamLayer) DialServer(id, at string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := l.fence.dial(ctx, id, at); err != nil {
		return nil, err
	}
	return peer.NetConn(l.peers.DialManager(ctx, peer.Manager{ID: id, Address: at}, peer.ProtocolRaft))
}

// Close ends Accept. Connections stay open.
func (l *streamLayer) Close() error {
	l.close()
	return nil
}

// Addr returns the address at which other managers reach this one.
func (l *streamLayer) Addr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(l.peers.Self.Addresses[0], l.peers.Self.ControlPort))
}

// Accept hands incoming Raft connections to the Server, if there is one, until ctx ends.
func (m *Manager) Accept(ctx context.Context, l net.Listener) error {
	for {
		c, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept Raft connections: %w", err)
		}
		if err := m.hand(ctx, c); err != nil {
			if !errors.Is(err, errFenced) { // the caller retries without end, and package split reports it
				m.Peers.Log.Warn("refused a Raft connection", "from", c.RemoteAddr(), "error", err)
			}
			_ = c.Close()
		}
	}
}

func (m *Manager) hand(ctx context.Context, c net.Conn) error {
	t, ok := c.(*tls.Conn)
	if !ok {
		return errors.New("the connection has no TLS")
	}
	caller, err := identity.Peer(t.ConnectionState())
	if err != nil {
		return err
	}
	if caller.Role != statev1.Role_ROLE_MANAGER {
		return fmt.Errorf("node %s is a %s: only managers take part in Raft", caller.NodeID, peer.RoleName(caller.Role))
	}
	to := m.stream.Load()
	if to == nil {
		return errNoManager
	}
	m.Peers.CalledFrom(caller.NodeID, c.RemoteAddr().String())
	if err := to.fence.accept(caller.NodeID); err != nil {
		return err
	}
	select {
	case to.conns <- c:
		return nil
	case <-to.open.Done():
		return errors.New("this node is no longer a manager")
	case <-ctx.Done():
		return ctx.Err()
	}
}
