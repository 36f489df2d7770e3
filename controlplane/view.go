package controlplane

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// LocalView returns what this node believes about Raft and the other nodes, from memory. It returns nil outside a cluster.
func (n *Node) LocalView() *overlaydv1.GetLocalViewResponse {
	m := n.member.Load()
	if m == nil {
		return nil
	}
	return &overlaydv1.GetLocalViewResponse{
		Node: m.nameOf(m.self.ID), NodeId: m.self.ID, ReplicaIndex: n.Tables().Index(), Raft: m.raftView(), Peers: m.gossipView(),
	}
}

// nameOf returns the name of a node, or its ID if the replica does not have the node.
func (m *member) nameOf(id string) string { return cmp.Or(m.peers.Replica.Node(id).GetName(), id) }

// raftView returns nil on a worker.
func (m *member) raftView() *overlaydv1.RaftView {
	s := m.manager.Server()
	if s == nil {
		if peer.IsManager(m.peers.Replica.Node(m.self.ID)) {
			return &overlaydv1.RaftView{Role: string(consensus.Stopped)}
		}
		return nil
	}
	v := s.Raft.View()
	out := &overlaydv1.RaftView{
		Role: string(v.State), RoleSince: timestampOf(v.Since), LastCandidacy: timestampOf(v.Candidacy), Term: v.Term,
		LastIndex: v.Last, CommitIndex: v.Commit, AppliedIndex: v.Applied, Leader: m.nameOf(v.LeaderID), LeaderId: v.LeaderID,
	}
	for _, x := range s.Raft.Servers() {
		if x.Voter {
			out.Voters = append(out.Voters, m.nameOf(x.ID))
		}
	}
	slices.Sort(out.Voters)
	return out
}

// gossipView lists the other nodes of the replica. memberlist does not tell its users whom it suspects: package gossip reads
// that from the messages that memberlist sends.
func (m *member) gossipView() []*overlaydv1.GossipPeer {
	known := map[string]gossip.Member{}
	if g := m.peers.Gossip(); g != nil {
		for _, x := range g.Members() {
			known[x.NodeID] = x
		}
	}
	var out []*overlaydv1.GossipPeer
	for _, n := range m.peers.Replica.Nodes() {
		if x := known[n.Id]; n.Id != m.self.ID {
			out = append(out, &overlaydv1.GossipPeer{Name: n.Name, Id: n.Id, State: x.State.String(), Since: timestampOf(x.Since)})
		}
	}
	slices.SortFunc(out, func(a, b *overlaydv1.GossipPeer) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// timestampOf returns nil for the zero time.
func timestampOf(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
