package manager

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// CallBackTime is how long a manager tries to connect to a host that may be behind NAT. It allows for a lost SYN.
	CallBackTime = 3 * time.Second
	// firstCallTime limits the call during the first request of a join. The host asks again if it fails.
	firstCallTime = time.Second
	// NonceLen is the length of JoinRequest.nonce.
	NonceLen = 16
	// startTime is how long a new node may take to open its control port.
	startTime = time.Second
)

// joinSource returns the address from which a new worker asks to join. It returns the zero Addr if the node cannot be marked as behind
// NAT anyway.
func (m *Manager) joinSource(ctx context.Context, req *peerv1.JoinRequest) netip.Addr {
	call, isRemote := connect.CallInfoForHandlerContext(ctx)
	supported := min(req.Rules, m.Peers.Self.Version) >= state.NATVersion
	if !isRemote || !supported || req.Node.Role != statev1.Role_ROLE_WORKER {
		return netip.Addr{}
	}
	from, _ := netip.ParseAddrPort(call.Peer().Addr) // the zero Addr says that it is unknown
	if source := from.Addr().Unmap(); source.IsGlobalUnicast() {
		return source
	}
	return netip.Addr{}
}

func listens(req *peerv1.JoinRequest) bool { return len(req.Nonce) == NonceLen }

// needsSecondRequest reports whether a host may accept no connections, so that it has to allow time for a full test. A host with release
// 0.6.0 listens only during that second request, which it expects only for a source that it does not advertise.
func (m *Manager) needsSecondRequest(ctx context.Context, req *peerv1.JoinRequest, source netip.Addr) bool {
	if !req.AskSource || !source.IsValid() {
		return false
	}
	if !slices.Contains(askedAddresses(req.Node), source) {
		return true
	}
	return listens(req) && !m.callsBack(ctx, req, source, peer.Share(ctx, firstCallTime, 2))
}

// joinsBehindNAT reports whether a host accepts no connection, and the cluster can have such nodes.
func (m *Manager) joinsBehindNAT(ctx context.Context, s *Server, req *peerv1.JoinRequest, source netip.Addr) bool {
	if !source.IsValid() || req.AskSource { // the first request has found nothing wrong
		return false
	}
	// A removed node that is readmitted sends its former mark. Its control port is in use, so it cannot answer with a nonce.
	unreachable := req.Node.BehindNat || listens(req) && !m.callsBack(ctx, req, source, CallBackTime)
	return unreachable && m.supportsNAT(ctx, s)
}

// supportsNAT reports whether the cluster has the version for nodes behind NAT, or all nodes confirm it. A node that has just joined may
// not listen yet, so a quick failure is not final: the host would join unmarked, and then keep all others from raising the version.
func (m *Manager) supportsNAT(ctx context.Context, s *Server) bool {
	retrying, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	return loop.Until(retrying, startTime/4, func() bool {
		return s.Store.Rules() >= state.NATVersion || m.requireVersion(ctx, s.Store.Nodes(), state.NATVersion) == nil
	})
}

// callsBack reports whether this manager reaches a joining host, at its source or at an advertised address. Unless the address is both,
// the nonce tells the host from another one that has the same private address, or to which the router forwards the port.
func (m *Manager) callsBack(ctx context.Context, req *peerv1.JoinRequest, source netip.Addr, limit time.Duration) bool {
	asked := askedAddresses(req.Node)
	advertisesSource := slices.Contains(asked, source)
	var addresses []string
	for _, a := range slices.Insert(slices.DeleteFunc(asked, func(a netip.Addr) bool { return a == source }), 0, source) {
		addresses = append(addresses, netip.AddrPortFrom(a, uint16(req.Node.ControlPort)).String())
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := wire.First(ctx, addresses, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := m.Peers.Network.DialTCP(ctx, address)
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		if advertisesSource && address == addresses[0] { // the kernel accepts even while the host is too busy to answer
			return conn, nil
		}
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		got := make([]byte, NonceLen)
		if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, req.Nonce) {
			return nil, errors.New("another host answers")
		}
		return conn, nil
	})
	return err == nil
}

// requireVersion is peer.Client.RequireVersion, but does not wait for the nodes that need the version to become reachable.
func (m *Manager) requireVersion(ctx context.Context, nodes []*statev1.Node, version uint32) error {
	if version <= state.NATVersion {
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *statev1.Node) bool { return m.Uncallable.has(n.Id) })
	}
	return m.Peers.RequireVersion(ctx, nodes, version)
}

// noteMark records a node that asks for its own mark. It cannot be asked for its version, and its request shows that it knows it.
func (m *Manager) noteMark(req *peerv1.ProposeRequest) {
	if u := req.Command.GetUpdateNode(); u.GetBehindNat() && u.Id == req.Origin {
		m.Uncallable.Add(u.Id)
	}
}
