package controlplane

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/wire"
)

// Protocols on the control port, as TLS application protocols (RFC 7301).
const (
	protocolAPI  = "h2"
	protocolRaft = "overlayd-raft-1"
)

// recheckAfter is how long connections of a removed node stay open, so that a node which asked for its removal gets
// the answer. Further requests on them are refused.
const recheckAfter = time.Second

// seatAgain is how long a manager waits before it tries again to open Raft.
const seatAgain = 5 * time.Second

// errGone ends a membership because the node left or was removed.
var errGone = errors.New("this node is no longer a member")

// member is this node's part in one cluster.
type member struct {
	node  *Node
	log   *slog.Logger
	creds *identity.Current
	peers *clients

	renewing  *semaphore.Weighted // one renewal at a time, so that the newest certificate is kept
	fetching  *semaphore.Weighted // one fetch of the gossip keys at a time
	secretsAt atomic.Uint64       // index of the secrets that were fetched last
	estranged atomic.Bool         // the managers have an authority that this node does not trust

	localMu sync.Mutex // guards local, whose IDs, addresses and ports never change
	local   *local

	seat       atomic.Pointer[seat]               // nil on a worker
	role       chan struct{}                      // capacity 1: check the role
	nodesAt    chan struct{}                      // capacity 1: look for managers to gossip with
	keysAt     chan struct{}                      // capacity 1: fetch the gossip keys
	differs    atomic.Bool                        // another node has a different copy with the same index
	noCopy     atomic.Pointer[error]              // why the copy on disk is old; nil = it is not
	noSeat     atomic.Pointer[error]              // why this manager cannot take part in Raft; nil = it does, or is a worker
	reseat     chan struct{}                      // capacity 1: try again to open Raft
	overtaken  atomic.Pointer[time.Time]          // when this manager gave up changes that the others do not have; nil = never
	ahead      atomic.Bool                        // a timer will check why the copy of this manager is ahead of Raft
	foreign    atomic.Pointer[error]              // why this node cannot apply a change of the managers; nil = it can
	confirmed  atomic.Pointer[time.Time]          // when the copy was last found complete
	wholeAt    time.Time                          // when the whole state was last fetched because copies differed; of syncLoop
	behind     chan struct{}                      // capacity 1: ask a manager for changes
	asks       asks                               // limits requests that packets cause
	early      early                              // batches that arrived before their predecessors
	journal    journal                            // signed batches, for workers that reach no manager
	relay      relayClient                        // asks other workers while this one reaches no manager
	unsaved    chan struct{}                      // capacity 1: the copy on disk is old
	found      func(context.Context, *seat) error // makes the cluster whose first manager this is; nil = it exists
	gone       chan struct{}                      // closed when the node is no longer a member
	cleared    chan struct{}                      // closed after the check for another host with this identity
	moved      chan struct{}                      // capacity 1: check for another host with this identity
	calledAt   chan struct{}                      // capacity 1: the address that the gossip advertises may have changed
	compared   atomic.Pointer[time.Time]          // last check whether two other hosts share an identity; nil = none
	once       sync.Once                          // closes gone
	gossip     atomic.Pointer[gossip.Gossip]
	advertised netip.Addr                  // address that the gossip advertises; of the goroutine that opens the gossip
	gossipAt   atomic.Pointer[time.Time]   // when the gossip started
	meeting    sync.WaitGroup              // counts goroutines that use the gossip
	raftTo     atomic.Pointer[streamLayer] // takes incoming Raft connections
	sights     sightings
	clocks     clocks
}

func newMember(n *Node, l *local, creds *identity.Credentials) *member {
	m := &member{
		node: n, local: l,
		log:      n.log.With("cluster", l.ClusterID, "node", l.NodeID),
		creds:    identity.NewCurrent(creds),
		renewing: semaphore.NewWeighted(1),
		fetching: semaphore.NewWeighted(1),
		role:     make(chan struct{}, 1),
		nodesAt:  make(chan struct{}, 1),
		keysAt:   make(chan struct{}, 1),
		reseat:   make(chan struct{}, 1),
		behind:   make(chan struct{}, 1),
		unsaved:  make(chan struct{}, 1),
		gone:     make(chan struct{}),
		cleared:  make(chan struct{}),
		moved:    make(chan struct{}, 1),
		calledAt: make(chan struct{}, 1),
	}
	m.relay.member, m.relay.wake = m, make(chan struct{}, 1)
	m.clear()
	m.creds.Vouch(m.vouch)
	m.peers = newClients(m.dialManager, &m.clocks)
	return m
}

// clear lets the callers of mayChange and Sole continue.
func (m *member) clear() {
	select {
	case <-m.cleared:
	default:
		close(m.cleared)
	}
}

// poke wakes the loop that waits for c. It never blocks.
func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// leave ends the membership.
func (m *member) leave() { m.once.Do(func() { close(m.gone) }) }

// run takes part in the cluster until ctx ends or something fails. It calls started once, with nil when the node can
// be reached and, on a manager, Raft runs.
func (m *member) run(ctx context.Context, started func(error)) (err error) {
	told := false
	tell := func(err error) {
		if !told {
			told = true
			started(err)
		}
	}
	defer func() { tell(err) }()

	group, ctx := errgroup.WithContext(ctx)
	defer m.peers.close()
	listener, err := wire.Listen(wire.Config{
		Address:   netip.AddrPortFrom(m.listen(), m.local.ControlPort),
		TLS:       m.creds.ServerTLS(protocolAPI, protocolRaft),
		Protocols: []string{protocolAPI, protocolRaft},
		Check:     m.check,
		Network:   m.node.cfg.Simulation.network(),
		Log:       m.log,
	})
	if err != nil {
		return err
	}
	group.Go(func() error { return ended("the control port", listener.Run(ctx), ctx) })
	server := &http.Server{
		Handler: m.handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute,
		MaxHeaderBytes: 16 << 10, ErrorLog: slog.NewLogLogger(m.log.Handler(), slog.LevelDebug),
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	group.Go(func() error {
		err := server.Serve(listener.Protocol(protocolAPI))
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("serve the control port: %w", err)
	})
	group.Go(func() error { <-ctx.Done(); return server.Close() })
	group.Go(func() error { return m.acceptRaft(ctx, listener.Protocol(protocolRaft)) })

	fail := func(err error) error {
		group.Go(func() error { return err })
		m.standUp()
		return group.Wait()
	}
	g, err := m.openGossip()
	if err != nil {
		return fail(err)
	}
	m.gossip.Store(g)
	m.gossipAt.Store(new(time.Now()))
	defer func() {
		if g := m.gossip.Swap(nil); g != nil {
			err = errors.Join(err, g.Close())
		}
		m.meeting.Wait()
	}()
	group.Go(func() error { return ended("the gossip", m.talk(ctx), ctx) })

	if m.creds.Load().Role() == statev1.Role_ROLE_MANAGER {
		err := m.takeSeat(ctx)
		if err != nil && m.found != nil {
			return fail(err)
		}
		m.seated(err)
	}
	if m.found != nil {
		if err := m.found(ctx, m.seat.Load()); err != nil {
			return fail(errors.Join(err, ctx.Err()))
		}
		if err := m.save(); err != nil {
			return fail(err)
		}
		m.found = nil
	}
	m.node.member.Store(m)
	for name, loop := range map[string]func(context.Context) error{
		"role": func(ctx context.Context) error { return m.roleLoop(ctx, listener) }, "sync": m.syncLoop, "copy": m.copyLoop, "keys": m.keysLoop, "double": m.doubleLoop, "renewal": m.renewLoop, "meet": m.meet,
		"relay": m.relay.run,
	} {
		group.Go(func() error { return ended("the "+name+" loop", loop(ctx), ctx) })
	}
	group.Go(func() error {
		select {
		case <-m.gone:
			return errGone
		case <-ctx.Done():
			return nil
		}
	})
	tell(nil)
	poke(m.behind)
	<-ctx.Done()
	m.standUp()
	err = group.Wait()
	m.standUp() // the role loop may have taken a seat meanwhile
	if errors.Is(err, errGone) {
		return errors.Join(err, m.node.forget())
	}
	return err
}

// ended returns the error of a part that has ended: nil if the whole membership ends.
func ended(part string, err error, ctx context.Context) error {
	if ctx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)) {
		return nil
	}
	if err == nil {
		return fmt.Errorf("%s ended by itself", part)
	}
	return err
}

// listen returns the local address to listen on: the configured one, or else all addresses of both families. The host
// may get addresses of the other family later.
func (m *member) listen() netip.Addr {
	if a := m.node.cfg.Listen; a.IsValid() {
		return a
	}
	return netip.IPv6Unspecified() // accepts IPv4 as well, and IPv4 alone where there is no IPv6
}

// check decides whether to accept a connection. One without a certificate is accepted, so that the node can join.
func (m *member) check(cs tls.ConnectionState) error {
	if len(cs.PeerCertificates) == 0 {
		if cs.NegotiatedProtocol != protocolAPI {
			return errors.New("it has no certificate of the cluster")
		}
		return nil
	}
	peer, err := identity.Peer(cs)
	if err != nil {
		return err
	}
	if creds := m.creds.Load(); creds != nil && !creds.Trusts(cs.PeerCertificates[0]) {
		return errors.New("its certificate is of the former authority of the cluster")
	}
	if cs.NegotiatedProtocol == protocolRaft {
		return m.admit(peer, statev1.Role_ROLE_MANAGER)
	}
	return m.admit(peer, statev1.Role_ROLE_UNSPECIFIED)
}

// admit checks that a node with a good certificate may still talk to this one. A certificate may outlive the
// membership of its node by months. If role is set, the node must have that role now.
func (m *member) admit(peer identity.Identity, role statev1.Role) error {
	n, known := m.lookUp(peer.NodeID)
	if peer.NodeID == m.local.NodeID || known == 0 {
		return nil
	}
	if n == nil {
		return fmt.Errorf("node %s is not a member of the cluster", peer.NodeID)
	}
	if role != statev1.Role_ROLE_UNSPECIFIED && n.Role != role {
		return fmt.Errorf("node %s is a %s", n.Name, roleName(n.Role))
	}
	return nil
}

// lookUp returns a node, or nil, from the newest state on this host, and the index of that state. That may be the
// copy: a manager that was down has to learn from another manager's copy (see syncLoop) who the managers are, before
// it accepts anything from the leader.
func (m *member) lookUp(id string) (n *statev1.Node, index uint64) {
	if s := m.seat.Load(); s != nil && s.store.Index() > m.node.replica.Index() {
		return s.store.Node(id), s.store.Index()
	}
	return m.node.replica.Node(id), m.node.replica.Index()
}

// vouch reports whether a node is a member with that key. It makes the node known although its certificate is not
// valid now.
func (m *member) vouch(peer identity.Identity, publicKey []byte) bool {
	n, _ := m.lookUp(peer.NodeID)
	return n != nil && bytes.Equal(n.PublicKey, publicKey)
}

// roleLoop follows changes of this node's role, and closes connections of nodes that lost theirs.
func (m *member) roleLoop(ctx context.Context, listener *wire.Listener) error {
	var recheck <-chan time.Time
	for {
		select {
		case <-m.role:
			if recheck == nil {
				recheck = time.After(recheckAfter)
			}
		case <-recheck:
			recheck = nil
			if dropped := listener.Recheck(); dropped > 0 {
				m.log.Info("closed connections of nodes that are no longer allowed", "connections", dropped)
			}
			continue
		case <-m.reseat:
			if m.creds.Load().Role() == statev1.Role_ROLE_MANAGER {
				m.seated(m.takeSeat(ctx))
			}
			continue
		case <-ctx.Done():
			return nil
		}
		index := m.node.replica.Index() // read before the node, which is then at least as new
		self := m.node.replica.Node(m.local.NodeID)
		switch {
		case index < max(m.joined(), 1): // the copy is older than this membership
		case self == nil:
			m.log.Warn("this node was removed from the cluster; deleting its keys, and no longer forwarding for the cluster")
			m.dismissed(ctx)
			m.leave()
		case self.Role != m.creds.Load().Role():
			if err := m.changeRole(ctx, self.Role); err != nil {
				m.log.Warn("cannot change the role of this node yet", "role", self.Role, "error", err)
				time.AfterFunc(2*time.Second, func() { poke(m.role) })
			}
		}
	}
}

// seated notes whether this manager could open Raft. If not, the node follows the other managers like a worker, and
// tries again.
func (m *member) seated(err error) {
	if err == nil {
		m.noSeat.Store(nil)
		return
	}
	if old := m.noSeat.Swap(&err); old == nil || (*old).Error() != err.Error() {
		m.log.Error("this manager cannot take part in Raft; continuing as a worker", "error", err)
	}
	time.AfterFunc(seatAgain, func() { poke(m.reseat) })
}

// joined returns the index of the first state that has this node as a member.
func (m *member) joined() uint64 {
	m.localMu.Lock()
	defer m.localMu.Unlock()
	return m.local.Joined
}

// setJoined changes joined without saving it.
func (m *member) setJoined(index uint64) {
	m.localMu.Lock()
	defer m.localMu.Unlock()
	m.local.Joined = index
}

// save writes the membership to disk.
func (m *member) save() error {
	m.localMu.Lock()
	defer m.localMu.Unlock()
	if err := m.local.save(m.node.cfg.localFile()); err != nil {
		return fmt.Errorf("save the membership: %w", err)
	}
	return nil
}

// changeRole gets a certificate for the new role, and opens or closes Raft.
func (m *member) changeRole(ctx context.Context, role statev1.Role) error {
	if role != statev1.Role_ROLE_MANAGER {
		m.dismissed(ctx)
		m.standUp()
		if err := os.RemoveAll(m.node.cfg.raftDir()); err != nil {
			return err
		}
	}
	if err := m.renew(ctx, false); err != nil {
		return err
	}
	if got := m.creds.Load().Role(); got != role {
		return fmt.Errorf("the managers issued a certificate for the role %v, and %v is due", got, role)
	}
	if role == statev1.Role_ROLE_MANAGER {
		if err := m.takeSeat(ctx); err != nil {
			return err
		}
	}
	m.log.Info("the role of this node changed", "role", role)
	return nil
}
