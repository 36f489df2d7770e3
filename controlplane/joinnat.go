package controlplane

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/loop"
)

// A host has to know whether it accepts connections before it joins, because another node may have its private address. So it listens
// while it asks. A manager that sees an advertised source connects to it, and adds the node at once if that works. Otherwise it answers
// with the source, the host asks again, and a second, longer attempt decides. A stall of either host thus causes no mark.

// allowanceFor returns the time that a manager needs to call back and to ask the nodes for their version, on top of the join itself.
func allowanceFor(req *peerv1.JoinRequest) time.Duration {
	if req.Nonce == nil || req.AskSource {
		return 0
	}
	return manager.CallBackTime + peer.QuickTimeout
}

type joinFunc = func(context.Context, *peerv1.JoinRequest) (*peerv1.JoinResponse, error)

// joinListening sends req through ask, and lets the manager call back. It reports whether a connection has arrived.
func (c *Config) joinListening(ctx context.Context, req *peerv1.JoinRequest, ask joinFunc) (_ *peerv1.JoinResponse, called bool, _ error) {
	listener, err := c.Simulation.network().ListenTCP(netip.AddrPortFrom(c.Listen, c.ControlPort))
	if err != nil {
		return nil, false, fmt.Errorf("join the cluster: %w", err)
	}
	nonce := make([]byte, manager.NonceLen)
	rand.Read(nonce)
	var answering sync.WaitGroup
	answering.Go(func() { called = answerWith(listener, nonce) })

	req.AskSource, req.Nonce = true, nonce
	res, err := ask(ctx, req)
	if err == nil && res.Source != "" {
		req.AskSource = false
		res, err = ask(ctx, req)
	}
	_ = listener.Close() // it has nothing to flush
	answering.Wait()
	return res, called, err
}

// answerWith writes a nonce to each connection, until the listener is closed. It reports whether there was one.
func answerWith(listener net.Listener, nonce []byte) (called bool) {
	var last net.Conn // stays open, so that a caller that writes first gets the nonce too
	for {
		conn, err := listener.Accept()
		if last != nil {
			_ = last.Close()
		}
		if err != nil {
			return last != nil
		}
		last = conn
		_ = conn.SetWriteDeadline(time.Now().Add(peer.QuickTimeout)) // it fails only if the connection has ended
		_, _ = conn.Write(nonce)                                     // the manager notices if it does not arrive
	}
}

// CalledBack reports whether a manager connected to this host during its join. It is false after a restart.
func (n *Node) CalledBack() bool {
	m := n.member.Load()
	return m != nil && m.calledBack
}

// awaitHub waits briefly until a new node behind NAT is reachable, because the operator's next command may call it.
func (m *member) awaitHub(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, peer.QuickTimeout)
	defer cancel()
	loop.Until(ctx, peer.QuickTimeout/100, func() bool { return !m.peers.BehindNAT() || m.tunnel.Connected() })
}
