package controlplane

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// sourcePath answers with the source address of the request.
	sourcePath = "/overlayd/source"
	// callBackPath answers whether this node reaches the caller's control port. Releases before 0.7.0 ask it.
	callBackPath = "/overlayd/call-back"
	// callablePath answers with a Callable for the caller. Unlike callBackPath, it also tests a node that is marked as behind NAT, and
	// does not take a slow node for one that accepts no connections.
	callablePath = "/overlayd/callable"
)

// Callable says whether the managers can connect to the control port of a node.
type Callable string

// The values of Callable.
const (
	CallableUnknown Callable = "" // no manager tells, or they disagree
	CallableYes     Callable = "yes"
	CallableNo      Callable = "no"
)

// Reach is the result of Node.TestReach.
type Reach struct {
	Callable Callable
	Source   netip.Addr // from which a manager sees the node call; invalid = unknown
	// OldManager says that a manager runs release 0.6.0 or earlier. At a join, that one tests only a host whose address is translated.
	OldManager bool
}

func serveSource(w http.ResponseWriter, r *http.Request) {
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero Addr says that it is unknown
	peer.WriteJSON(w, from.Addr().Unmap())
}

// serveCallBack answers in the form of callBackPath.
func (m *member) serveCallBack(w http.ResponseWriter, r *http.Request) {
	if caller := m.knownCaller(w, r); caller != nil {
		peer.WriteJSON(w, m.callBack(r, caller) != CallableNo)
	}
}

func (m *member) serveCallable(w http.ResponseWriter, r *http.Request) {
	caller := m.knownCaller(w, r)
	if caller == nil {
		return
	}
	result := m.callBack(r, caller)
	if result == CallableNo {
		m.manager.Uncallable.Add(caller.Id) // all releases that ask this support the mark
	}
	peer.WriteJSON(w, result)
}

// knownCaller answers the request and returns nil if the state lacks the caller.
func (m *member) knownCaller(w http.ResponseWriter, r *http.Request) *statev1.Node {
	caller := m.peers.Newest().Node(peer.CallerOf(r.Context()).NodeID)
	if caller == nil {
		http.Error(w, "this node does not know the caller yet", http.StatusServiceUnavailable)
	}
	return caller
}

// callBack connects without a hub to the address from which a node calls, and to those that it advertises.
func (m *member) callBack(r *http.Request, caller *statev1.Node) Callable {
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero Addr says that it is unknown
	source, addresses := from.Addr().Unmap(), state.Addresses(caller)
	if source.IsGlobalUnicast() && !slices.Contains(addresses, source) && m.peers.MayCall(caller.Id, source) {
		addresses = slices.Insert(addresses, 0, source)
	}
	var places []string
	for _, a := range addresses {
		places = append(places, netip.AddrPortFrom(a, uint16(caller.ControlPort)).String())
	}
	var accepted atomic.Bool
	watched := &wire.Network{Dial: func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := m.peers.Network.DialTCP(ctx, address)
		if err == nil && address == netip.AddrPortFrom(source, uint16(caller.ControlPort)).String() {
			accepted.Store(true)
		}
		return conn, err
	}}
	ctx, cancel := context.WithTimeout(r.Context(), manager.CallBackTime)
	defer cancel()
	conn, err := watched.ConnectAny(ctx, places, m.creds.ClientTLS(identity.Expect{NodeID: caller.Id, Overdue: true}), peer.ProtocolAPI)
	if err == nil {
		_ = conn.Close() // no request was sent
		return CallableYes
	}
	tooSlow := accepted.Load() && ctx.Err() != nil && !errors.Is(err, identity.ErrOtherNode)
	if tooSlow || r.Context().Err() != nil {
		return CallableUnknown
	}
	return CallableNo
}

// TestReach asks all other managers to connect to this node. An open port takes a few round trips, and a closed one up to 3 s.
func (n *Node) TestReach(ctx context.Context) Reach {
	m := n.member.Load()
	if m == nil {
		return Reach{}
	}
	var results []Reach
	for _, a := range peer.AskAll(m.peers.Managers(), func(x peer.Manager) (Reach, error) { return m.testReach(ctx, x) }) {
		if a.Err == nil { // otherwise it is down, or has an earlier release
			results = append(results, a.Value)
		}
	}
	if len(results) == 0 {
		return Reach{}
	}
	if slices.ContainsFunc(results, func(r Reach) bool { return r.Callable != results[0].Callable }) {
		return Reach{Source: results[0].Source}
	}
	results[0].OldManager = slices.ContainsFunc(results, func(r Reach) bool { return r.OldManager })
	return results[0]
}

func (m *member) testReach(ctx context.Context, x peer.Manager) (r Reach, err error) {
	r.Source, err = peer.Get[netip.Addr](ctx, m.peers.Manager(x, peer.QuickTimeout), sourcePath)
	if err != nil {
		return r, err
	}
	to := m.peers.Manager(x, manager.CallBackTime+peer.CallTimeout)
	r.Callable, err = peer.Get[Callable](ctx, to, callablePath)
	if _, lacksPath := errors.AsType[peer.StatusError](err); !lacksPath || m.peers.BehindNAT() { // an earlier release would use a hub
		return r, err
	}
	reached, err := peer.Get[bool](ctx, to, callBackPath)
	r.Callable, r.OldManager = CallableNo, true
	if reached {
		r.Callable = CallableYes
	}
	return r, err
}

// BehindNAT returns the address from which a manager sees this node call, if this host does not have it and the manager cannot call
// back. It returns the zero Addr without NAT, with 1:1 NAT, and if no manager tells. It also does so for a node that the state marks as
// behind NAT, because that one is reached through the hubs. isLocal reports whether the host has an address. TestReach also finds a
// router that only filters.
func (n *Node) BehindNAT(ctx context.Context, isLocal func(netip.Addr) bool) netip.Addr {
	if m := n.member.Load(); m == nil || m.peers.BehindNAT() {
		return netip.Addr{}
	}
	if r := n.TestReach(ctx); r.Callable == CallableNo && !isLocal(r.Source) {
		return r.Source
	}
	return netip.Addr{}
}

// SeenAs returns the address from which a manager sees this node call, or the zero Addr if no manager tells.
func (n *Node) SeenAs(ctx context.Context) netip.Addr {
	m := n.member.Load()
	if m == nil {
		return netip.Addr{}
	}
	source, _ := peer.Get[netip.Addr](ctx, m.peers.AnyManager(peer.QuickTimeout), sourcePath)
	return source
}
