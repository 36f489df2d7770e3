package controlplane

import (
	"cmp"
	"context"
	"errors"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// RaftStatus is the managers' view of Raft.
type RaftStatus struct {
	Leader  string // node ID; "" = unknown
	Index   uint64 // index of the last applied entry
	Term    uint64 // 0 = not known
	Servers []RaftServer
}

// RaftServer describes one server in the Raft configuration.
type RaftServer struct {
	ID      string // node ID
	Address string // host:port
	Voter   bool   // false while it catches up
	Trouble string // human-readable reason why it is not participating; "" = healthy
}

// raftAnswer is one manager's response or error.
type raftAnswer = peer.Answer[peer.Manager, *peerv1.GetRaftResponse]

// Raft queries all managers for their view of Raft, because a reachable manager may still not be participating. It
// returns an error if none answers.
func (n *Node) Raft(ctx context.Context) (RaftStatus, error) {
	m, err := n.current()
	if err != nil {
		return RaftStatus{}, err
	}
	answers := m.askRaft(ctx)
	best, err := newestView(answers)
	if err != nil {
		return RaftStatus{}, err
	}
	if own := answers[m.self.ID].Value; own != nil && m.split.Split() {
		best = own // the other side's leader and index say nothing about this one
	}
	return raftStatusOf(best, answers), nil
}

// newestView returns the most recent answer, preferring those that know a leader.
func newestView(answers map[string]raftAnswer) (*peerv1.GetRaftResponse, error) {
	newer := func(a, b *peerv1.GetRaftResponse) bool {
		if (a.Leader != "") != (b.Leader != "") {
			return a.Leader != ""
		}
		return cmp.Or(cmp.Compare(a.Index, b.Index), cmp.Compare(a.Term, b.Term), cmp.Compare(len(a.Servers), len(b.Servers))) > 0
	}
	var best *peerv1.GetRaftResponse
	var errs []error
	for _, a := range answers {
		switch {
		case a.Err != nil:
			errs = append(errs, a.Err)
		case best == nil || newer(a.Value, best):
			best = a.Value
		}
	}
	if best == nil {
		return nil, cmp.Or(errors.Join(errs...), errors.New("no other manager is known"))
	}
	return best, nil
}

// raftStatusOf completes one manager's view with the other answers. The servers come from the leader if it has answered. A new
// configuration takes effect there before it is applied, so a follower with the same index may still have the old one.
func raftStatusOf(view *peerv1.GetRaftResponse, answers map[string]raftAnswer) RaftStatus {
	servers := view.Servers
	if leader := answers[view.Leader].Value; leader != nil && leader.Leader == view.Leader {
		servers = leader.Servers
	}
	out := RaftStatus{Leader: view.Leader, Index: view.Index, Term: view.Term}
	for _, x := range servers {
		out.Servers = append(out.Servers, RaftServer{
			ID:      x.Id,
			Address: x.Address,
			Voter:   x.Voter,
			Trouble: troubleOf(x, answers, view.Leader),
		})
	}
	return out
}

// troubleOf returns why a server does not take part in Raft, according to the answers.
func troubleOf(x *peerv1.Server, answers map[string]raftAnswer, leader string) string {
	a, asked := answers[x.Id]
	switch {
	case !asked:
		return "" // the server was not queried
	case connect.CodeOf(a.Err) == connect.CodeDeadlineExceeded:
		return "it does not answer on its control port"
	case a.Err != nil:
		text := a.Err.Error()
		if coded, ok := errors.AsType[*connect.Error](a.Err); ok {
			text = coded.Message()
		}
		return "it does not answer: " + text
	case a.Value.Trouble != "":
		return a.Value.Trouble
	case x.Voter && a.Value.Leader == "" && leader != "":
		return "it takes no part in Raft, or has not heard of the leader yet"
	}
	return ""
}

// askRaft asks all known managers and this node itself, until ctx ends. It returns the answers by node ID. It does not
// wait long for managers that gossip reports dead.
func (m *member) askRaft(ctx context.Context) map[string]raftAnswer {
	out, alive := map[string]raftAnswer{}, m.peers.Alive()
	if own, err := m.manager.Status(); err == nil {
		out[m.self.ID] = raftAnswer{Value: own}
	}
	for _, a := range peer.AskAll(m.peers.Managers(), func(x peer.Manager) (*peerv1.GetRaftResponse, error) {
		limit := peer.CallTimeout
		if alive.Dead(x.ID) {
			limit = peer.MinShare
		}
		return peer.Ask(ctx, m.peers.Manager(x, limit), peer.Conn.GetRaft, &peerv1.GetRaftRequest{})
	}) {
		out[a.From.ID] = a
	}
	return out
}
