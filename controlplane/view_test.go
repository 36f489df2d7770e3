package controlplane

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// views waits until the host's own view meets a condition, and returns that view.
func (h *host) views(what string, holds func(*overlaydv1.GetLocalViewResponse) bool) (v *overlaydv1.GetLocalViewResponse) {
	h.t.Helper()
	h.until(what, func() error {
		if v = h.LocalView(); !holds(v) {
			return fmt.Errorf("the view is %v", v)
		}
		return nil
	})
	return v
}

func believes(name, state string) func(*overlaydv1.GetLocalViewResponse) bool {
	return func(v *overlaydv1.GetLocalViewResponse) bool {
		return slices.ContainsFunc(v.Peers, func(p *overlaydv1.GossipPeer) bool { return p.Name == name && p.State == state && p.Since != nil })
	}
}

// Each node reports its own view through an election, and after the loss of the quorum.
func TestLocalView(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		s.streams.Latency = time.Millisecond // so that an election takes time
		a, b, c, w := s.host(), s.host(), s.host(), s.host()
		if v := a.LocalView(); v != nil {
			t.Errorf("outside a cluster the view is %v", v)
		}
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		managers := []*host{a, b, c}
		index := a.propose(network("blue", 1)).Index
		for _, h := range managers {
			h.views("three voters and the new network", func(v *overlaydv1.GetLocalViewResponse) bool {
				r := v.Raft
				return slices.Equal(r.GetVoters(), []string{"a", "b", "c"}) && min(r.LastIndex, r.CommitIndex, r.AppliedIndex, v.ReplicaIndex) >= index
			})
		}
		for _, name := range []string{"a", "b", "c"} {
			if v := w.views(name+" to be alive", believes(name, "alive")); v.Node != "w" || v.Raft != nil || len(v.Peers) != 3 {
				t.Errorf("the view of the worker is %v", v)
			}
		}

		old := leaderOf(managers...)
		before, stopped := old.LocalView(), time.Now()
		old.halt()
		w.views("a suspicion", believes(before.Node, "suspect")) // the state is transient, so check it before waiting for an election
		managers = slices.DeleteFunc(managers, func(h *host) bool { return h == old })
		var leader, follower *host
		w.until("a new leader that all know", func() error {
			leader = leaderOf(managers...)
			follower = managers[1-slices.Index(managers, leader)]
			l, f := leader.LocalView(), follower.LocalView().Raft
			st, err := w.Raft(w.ctx())
			won := l.Raft.Role == "leader" && l.Raft.Term > before.Raft.Term &&
				l.Raft.LastCandidacy.AsTime().After(stopped) && l.Raft.RoleSince.AsTime().After(l.Raft.LastCandidacy.AsTime())
			if !won || f.Role != "follower" || f.Leader != l.Node || f.LeaderId != l.NodeId || f.Term != l.Raft.Term || st.Term != f.Term {
				return fmt.Errorf("leader %v, follower %v, status %+v (%v)", l, f, st, err)
			}
			return nil
		})
		w.views("a death", believes(before.Node, "dead"))

		if err := follower.raft().Raft.Stop(follower.ctx()); err != nil {
			t.Fatal(err)
		}
		if r := follower.LocalView().Raft; r.Role != "stopped" || r.Term != 0 {
			t.Errorf("the view of a stopped server is %v", r)
		}
		leader.views("a candidate without a leader", func(v *overlaydv1.GetLocalViewResponse) bool {
			return v.Raft.Role == "candidate" && v.Raft.Leader == "" && v.Raft.Term > before.Raft.Term
		})
	})
}
