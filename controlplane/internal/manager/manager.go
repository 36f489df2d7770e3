package manager

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
)

// stabilizeTime is how long a new manager has to keep up before it gets a vote. With a short Raft heartbeat it is less.
const stabilizeTime = 3 * time.Second

var notStarted = &health.Check{
	Name:    "manager",
	Level:   slog.LevelError,
	Message: "this manager cannot take part in Raft; continuing as a worker",
}

var errNoManager = errors.New("this node is not a manager")

// Manager is a member's access to Raft. On a worker it has no Server. Set the exported fields before first use.
type Manager struct {
	Peers    *peer.Client
	Replica  *replica.Syncer
	Health   *health.Tracker
	Dir      string // Raft directory
	Timing   consensus.Timing
	KeyRest  time.Duration // minimum time between two steps of a key or CA rotation
	Recovery *Recovery     // nil unless the cluster was recovered or recreated on this node
	// Follow answers AuthorityService.Follow for this node.
	Follow func(context.Context) (*peerv1.FollowResponse, error)
	// Propose applies a command through the current leader.
	Propose func(context.Context, *statev1.Command) (*statev1.Result, error)
	// ForeignVNIs returns the VNIs that other programs use on a UDP port of this host. It may be nil.
	ForeignVNIs func(port uint16) []uint32
	// Admit returns an error if a new node with these addresses must be refused. It may be nil.
	Admit func([]netip.Addr) error
	// EarlyNetworks returns the IDs of the networks that existed before cluster version 4, for hosts that join.
	EarlyNetworks func() []string
	RetiredTokens RetiredTokens // may be nil
	Uncallable    Uncallable

	server atomic.Pointer[Server]
	stream atomic.Pointer[streamLayer] // takes incoming Raft connections; set before server, and cleared after it
	lostAt atomic.Pointer[time.Time]   // when this manager discarded changes that the others lack; nil = never

	joining joining
}

func (m *Manager) newServer() *Server {
	s := &Server{
		m: m, peers: m.Peers, log: m.Peers.Log, Store: state.NewStore(), wake: loop.NewSignal(),
		claims: semaphore.NewWeighted(allClaims),
	}
	s.Fence = &Fence{s: s}
	s.stream = newStreamLayer(m.Peers, s.Fence)
	return s
}

// Start opens Raft with the data on this node's disk, unless it runs already. Calls of Start and Stop must not overlap.
func (m *Manager) Start(ctx context.Context) (err error) {
	if m.Server() != nil {
		return nil
	}
	s := m.newServer()
	m.stream.Store(s.stream)
	s.Raft, err = consensus.Open(consensus.Config{
		ID: m.Peers.Self.ID, Dir: m.Dir, Address: s.stream.Addr().String(),
		Stream: s.stream, FSM: fsm{s}, Timing: m.Timing, Log: s.log,
		ResolveAddress: s.controlAddress,
		WantVoter:      s.wantsVoter,
		StabilizeTime:  cmp.Or(min(stabilizeTime, 2*m.Timing.Heartbeat), stabilizeTime),
		Amend:          s.checkBackup,
	})
	if err != nil {
		m.stream.Store(nil)
		return fmt.Errorf("open the Raft store of this manager: %w", err)
	}
	s.Fence.open.Store(true)
	ctx, s.cancel = context.WithCancel(ctx)
	m.server.Store(s)
	s.running.Go(func() { s.lead(ctx) })
	s.running.Go(func() {
		select {
		case err := <-s.Raft.Failed():
			s.log.Error("this manager no longer takes part in Raft", "error", err)
		case <-ctx.Done():
		}
	})
	return nil
}

// Simulate is Start for simulations. The Server has no Raft, and the caller applies commands to its store.
func (m *Manager) Simulate() {
	s := m.newServer()
	s.Raft = new(consensus.Raft)
	m.server.Store(s)
}

// Stop stops Raft on this node, if it runs.
func (m *Manager) Stop() {
	s := m.server.Swap(nil)
	if s == nil {
		return
	}
	s.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := s.Raft.Stop(ctx); err != nil {
		s.log.Warn("Raft did not shut down cleanly", "error", err)
	}
	_ = s.stream.Close() // never fails
	m.stream.Store(nil)
	s.running.Wait()
}

// Report records why this manager runs without Raft. nil clears the problem.
func (m *Manager) Report(err error) {
	text := ""
	if err != nil {
		text = fmt.Sprintf("this manager takes no part in Raft: %v", err)
	}
	m.Health.SetText(notStarted, "", text, "error", err)
}

// Server returns the Raft server of this node, or nil.
func (m *Manager) Server() *Server { return m.server.Load() }

// Store returns the store of the Server, or nil.
func (m *Manager) Store() *state.Store {
	if s := m.Server(); s != nil {
		return s.Store
	}
	return nil
}

// Working returns the Server while it participates in Raft. It returns nil on a worker and on a manager whose Raft has
// failed, for example with a full disk. That manager's store goes stale, so it queries the others like a worker.
func (m *Manager) Working() *Server {
	if s := m.Server(); s != nil && s.Raft.Err() == nil {
		return s
	}
	return nil
}

// Agreed implements replica.Raft.
func (m *Manager) Agreed() (store *state.Store, leader string) {
	s := m.Working()
	if s == nil {
		return nil, ""
	}
	leader, _ = s.Raft.Leader()
	return s.Store, leader
}

// CatchUp implements replica.Raft.
func (m *Manager) CatchUp(ctx context.Context, store *state.Store) error {
	own, leader := m.Agreed()
	if own != nil && leader == "" { // another manager may know the index, but only a leader fills the store
		return peer.Unavailable(errNoLeader)
	}
	index, err := m.ReadIndex(ctx, false)
	if err == nil && !loop.Until(ctx, pollEvery, func() bool { return store.Index() >= index }) {
		err = ctx.Err()
	}
	return peer.Unavailable(err)
}

// LostChanges returns when this manager last discarded changes that the others lacked, or nil.
func (m *Manager) LostChanges() *time.Time { return m.lostAt.Load() }

// Status returns this node's own view of Raft, if it is a manager.
func (m *Manager) Status() (*peerv1.GetRaftResponse, error) {
	s := m.Server()
	if s == nil {
		if text, failed := strings.CutPrefix(m.Health.Text(notStarted, ""), "this manager"); failed {
			return &peerv1.GetRaftResponse{Trouble: "it" + text}, nil
		}
		return nil, peer.Unavailable(errNoManager)
	}
	out := &peerv1.GetRaftResponse{Index: s.Store.Index(), Term: s.Raft.View().Term}
	out.Leader, _ = s.Raft.Leader()
	for _, x := range s.Raft.Servers() {
		out.Servers = append(out.Servers, &peerv1.Server{Id: x.ID, Address: x.Address, Voter: x.Voter})
	}
	if err := s.Raft.Err(); err != nil {
		out.Trouble = err.Error()
	}
	return out, nil
}
