package manager

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// quorumAgain is the time between two checks whether the other managers have a majority.
	quorumAgain = 100 * time.Millisecond
	// raiseAttempts is how often the leader tries to raise the cluster version while nodes join or change.
	raiseAttempts = 5
)

// errNoLeader is the answer of a manager that knows no leader to forward a request to.
var errNoLeader = errors.New("this manager is not the leader and knows none")

// otherLeader interprets the error of a leader-only call. elsewhere reports that this manager is not the leader. leader
// has no ID if the leader is unknown.
func (m *Manager) otherLeader(err error) (leader peer.Manager, elsewhere bool) {
	e, elsewhere := errors.AsType[*consensus.NotLeaderError](err)
	if elsewhere && e.LeaderID != m.Peers.Self.ID {
		leader = peer.Manager{ID: e.LeaderID, Address: e.LeaderAddress}
	}
	return leader, elsewhere
}

// needsDetour reports whether this manager has to reach the leader through another one. It then asks like a worker, and the other
// manager forwards the request. A manager's request takes no second detour, so it cannot circle.
func (m *Manager) needsDetour(ctx context.Context, leader peer.Manager) bool {
	if peer.CallerOf(ctx).Role == statev1.Role_ROLE_MANAGER {
		return false
	}
	return leader.ID == "" || m.Peers.Silent(leader.ID)
}

// ReadIndex returns the index of the last acknowledged change. A forwarded request is not forwarded again.
func (m *Manager) ReadIndex(ctx context.Context, forwarded bool) (index uint64, _ error) {
	s, anyManager := m.Working(), m.Peers.AnyManager(peer.CallTimeout)
	if s == nil {
		res, err := peer.Ask(ctx, anyManager, peer.Conn.ReadIndex, &peerv1.ReadIndexRequest{})
		return res.GetIndex(), err
	}
	err := s.Raft.Read(ctx, func() { index = s.Store.Index() })
	leader, elsewhere := m.otherLeader(err)
	if !elsewhere {
		return index, err
	}
	if !forwarded && m.needsDetour(ctx, leader) {
		res, err := peer.Ask(ctx, anyManager, peer.Conn.ReadIndex, &peerv1.ReadIndexRequest{})
		if err != nil {
			return 0, peer.Unavailable(errNoLeader)
		}
		return res.Index, nil
	}
	if forwarded || leader.ID == "" {
		return 0, peer.Unavailable(errNoLeader)
	}
	res, err := peer.Ask(ctx, m.Peers.Manager(leader, peer.CallTimeout), peer.Conn.ReadIndex, &peerv1.ReadIndexRequest{Forwarded: true})
	return res.GetIndex(), err
}

// Route applies a command if this node leads, and otherwise forwards it to the leader or to a manager.
func (m *Manager) Route(ctx context.Context, req *peerv1.ProposeRequest) (*peerv1.ProposeResponse, error) {
	m.avoidForeignVNIs(req.Command)
	first := !req.Forwarded
	res, err := m.route(ctx, req)
	s := m.Server()
	forwardedHere := first && req.Forwarded // route has passed the request on to the leader
	if err != nil || s == nil || !forwardedHere {
		return res, err
	}
	granted := s.grantForLeader(ctx, req.Command, res.GetResult().GetError())
	if !granted {
		return res, nil
	}
	req.Forwarded, req.Command.RequestId = false, identity.NewID() // the refusal is cached under the old request ID
	return m.route(ctx, req)
}

func (m *Manager) route(ctx context.Context, req *peerv1.ProposeRequest) (*peerv1.ProposeResponse, error) {
	s, anyManager := m.Working(), m.Peers.AnyManager(peer.CallTimeout)
	if s == nil {
		res, err := peer.Ask(ctx, anyManager, peer.Conn.Propose, req)
		if peer.IsTransient(err) {
			m.Replica.Request() // the managers may have changed
		}
		return res, err
	}
	result, err := s.decide(ctx, req)
	if refusal := peer.Refused(err); refusal != nil && result == nil {
		result = &statev1.Result{Error: refusal}
	}
	leader, elsewhere := m.otherLeader(err)
	switch {
	case result != nil: // a refusal is a result, too
		return &peerv1.ProposeResponse{Result: result, Index: s.Store.Index()}, nil
	case !elsewhere:
		return nil, peer.Unavailable(err)
	case req.Forwarded:
		return nil, peer.Unavailable(errNoLeader)
	}
	req.Forwarded = true
	detour := m.needsDetour(ctx, leader)
	if detour {
		req = &peerv1.ProposeRequest{Command: req.Command}
	}
	forward := func(c peer.Conn, ctx context.Context, req *peerv1.ProposeRequest) (*peerv1.ProposeResponse, error) {
		res, err := c.Propose(ctx, req)
		takenForWorker := detour && connect.IsWireError(err) && connect.CodeOf(err) == connect.CodePermissionDenied
		if takenForWorker {
			err = connect.NewError(connect.CodeAborted, err)
		}
		if connect.CodeOf(err) == connect.CodeAborted {
			m.Replica.Request() // this node may no longer be a manager and not know it yet
		}
		return res, err
	}
	if leader.ID != "" && !detour {
		return peer.Ask(ctx, m.Peers.Manager(leader, peer.CallTimeout), forward, req)
	}
	// A leader may exist but be unable to reach this manager, for example after an address change. Try all managers.
	res, err := peer.Ask(ctx, anyManager, forward, req)
	if peer.IsTransient(err) {
		err = peer.Unavailable(errNoLeader)
	}
	return res, err
}

// decide is Propose after the checks that only the leader can make.
func (s *Server) decide(ctx context.Context, req *peerv1.ProposeRequest) (*statev1.Result, error) {
	c := req.Command
	// Every manager must apply each log entry, so an unsupported command would halt them.
	if err := state.Understood(c); err != nil {
		return nil, connect.NewError(connect.CodeUnimplemented, err)
	}
	c.Version = state.Needs(c)
	if c.Version > s.Store.Rules() && s.Raft.IsLeader() {
		if err := s.tryAtNewVersion(ctx, c); err != nil {
			return nil, err
		}
		if err := s.raiseVersion(ctx, req); err != nil {
			return nil, err
		}
		if c.GetRaiseRules() != nil {
			return &statev1.Result{Index: s.Store.Index()}, nil
		}
	}
	if id := losesVoter(c); s.wantsVoter(id) && s.Raft.IsLeader() {
		if err := s.canLose(ctx, id); err != nil {
			return nil, err
		}
	}
	if a := c.GetAddEndpoint(); a.GetLeaseEnd() != nil && c.Time != nil {
		// Rebase the expiry on the leader's clock, because the leader collects expired leases.
		now := time.Now()
		a.LeaseEnd = timestamppb.New(now.Add(a.LeaseEnd.AsTime().Sub(c.Time.AsTime())))
		c.Time = timestamppb.New(now)
	}
	if k := s.claimOf(c); len(k.addresses) > 0 && s.Raft.IsLeader() {
		return s.grant(ctx, k, c)
	}
	return s.proposeDisplacing(ctx, c)
}

// raiseVersion raises the cluster version if all nodes support it. The leader does so only when a command needs the
// version or an operator finishes the upgrade. Until then every node can be downgraded.
func (s *Server) raiseVersion(ctx context.Context, req *peerv1.ProposeRequest) error {
	version := req.Command.Version
	s.m.noteMark(req)
	for attempt := 1; s.Store.Rules() < version; attempt++ {
		nodes := s.Store.Nodes()
		if err := s.m.requireVersion(ctx, nodes, version); err != nil {
			return err
		}
		newest := uint64(0)
		for _, n := range nodes {
			newest = max(newest, n.Index)
		}
		_, err := s.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RaiseRules{
			RaiseRules: &statev1.RaiseRules{Version: version, Nodes: newest},
		}})
		if err == nil {
			s.log.Info("raised the cluster version; nodes cannot be downgraded to a release that does not support it", "rules", version)
		} else if peer.Refused(err).GetKind() != statev1.Error_KIND_CONFLICT || attempt == raiseAttempts {
			return err
		}
	}
	return nil
}

// losesVoter returns the ID of the node that a command would deprive of its vote, or "".
func losesVoter(c *statev1.Command) string {
	if u := c.GetUpdateNode(); u.GetRole() == statev1.Role_ROLE_WORKER {
		return u.Id
	}
	return c.GetRemoveNode().GetId() // even with force: removing a dead manager never breaks quorum
}

// canLose returns a Refusal if removing a manager would break quorum. The state has a clearer refusal for the last
// manager. canLose retries briefly, because a host may stall for a moment.
func (s *Server) canLose(ctx context.Context, id string) error {
	if len(s.managers()) == 1 {
		return nil
	}
	for began := time.Now(); ; {
		err := s.Raft.CanLose(id)
		if err == nil {
			err = s.checkQuorum(ctx, id)
		}
		if _, elsewhere := s.m.otherLeader(err); err == nil || elsewhere {
			return err
		}
		if !loop.Sleep(ctx, quorumAgain) || time.Since(began) >= peer.QuickTimeout {
			text := err.Error() // Raft's errors have IDs, not names
			for _, n := range s.Store.Nodes() {
				text = strings.ReplaceAll(text, n.Id, n.Name)
			}
			return peer.Refusef("%s", text)
		}
	}
}

// checkQuorum returns an error unless a majority of the managers other than without answers now. Raft itself would
// still count a manager that died a second ago.
func (s *Server) checkQuorum(ctx context.Context, without string) error {
	left := slices.DeleteFunc(s.Raft.Servers(), func(x consensus.Server) bool { return !x.Voter || x.ID == without })
	var silent []error
	for _, a := range peer.AskAll(left, func(x consensus.Server) (*peerv1.GetRaftResponse, error) {
		if x.ID == s.peers.Self.ID {
			return nil, nil
		}
		if at, known := s.controlAddress(x.ID); known {
			x.Address = at // Raft's address may be stale
		}
		target := s.peers.Manager(peer.Manager{ID: x.ID, Address: x.Address}, peer.QuickTimeout)
		return peer.Ask(ctx, target, peer.Conn.GetRaft, &peerv1.GetRaftRequest{})
	}) {
		if a.Err != nil {
			silent = append(silent, fmt.Errorf("no answer from %s: %w", a.From.ID, a.Err))
		}
	}
	if answers, need := len(left)-len(silent), len(left)/2+1; len(left) > 0 && answers < need {
		return fmt.Errorf("%d voting managers would be left; changes need %d of them, but only %d answer: "+
			"repair or remove the others first (%w)", len(left), need, answers, errors.Join(silent...))
	}
	return nil
}
