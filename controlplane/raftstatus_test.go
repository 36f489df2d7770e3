package controlplane

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
)

// The status does not depend on the order of the answers, and a follower that lags does not hide a change of the voters.
func TestRaftStatusFromAnswers(t *testing.T) {
	// view is the answer of a manager. The servers are a, b and c.
	view := func(leader string, term, index uint64, voters ...string) raftAnswer {
		out := &peerv1.GetRaftResponse{Leader: leader, Term: term, Index: index}
		for _, id := range []string{"a", "b", "c"} {
			out.Servers = append(out.Servers, &peerv1.Server{Id: id, Voter: slices.Contains(voters, id)})
		}
		return raftAnswer{Value: out}
	}
	type answers = map[string]raftAnswer
	for _, c := range []struct {
		name    string
		answers answers
		leader  string
		voters  []string
	}{
		{"a follower lacks its promotion", answers{"a": view("a", 2, 7, "a", "b"), "b": view("a", 2, 7, "a")}, "a", []string{"a", "b"}},
		{"a follower lacks its demotion", answers{"a": view("a", 2, 7, "a"), "b": view("a", 2, 7, "a", "b")}, "a", []string{"a"}},
		{"a follower answered later", answers{"a": view("a", 2, 7, "a", "b"), "b": view("a", 2, 8, "a")}, "a", []string{"a", "b"}},
		{"the leader is silent", answers{"a": {Err: errors.New("refused")}, "b": view("a", 2, 7, "a", "b")}, "a", []string{"a", "b"}},
		{"the leader has stopped Raft", answers{"a": {Value: &peerv1.GetRaftResponse{}}, "b": view("a", 2, 7, "a", "b")}, "a", []string{"a", "b"}},
		{"a former leader is isolated", answers{"a": view("a", 2, 7, "a", "b", "c"), "b": view("b", 3, 7, "b", "c")}, "b", []string{"b", "c"}},
		{"no leader is known", answers{"a": view("", 2, 7, "a"), "b": view("", 2, 8, "a", "b")}, "", []string{"a", "b"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			for range 200 { // the order of a map varies
				best, err := newestView(c.answers)
				if err != nil {
					t.Fatal(err)
				}
				status := raftStatusOf(best, c.answers)
				var voters []string
				for _, x := range status.Servers {
					if x.Voter {
						voters = append(voters, x.ID)
					}
				}
				if status.Leader != c.leader || !slices.Equal(voters, c.voters) {
					t.Fatalf("the leader is %q and the voters are %v, want %q and %v", status.Leader, voters, c.leader, c.voters)
				}
			}
		})
	}
}

// A manager whose Raft has failed, for example with a full disk, forwards its proposals. All nodes report its failure
// and which manager is down.
func TestManagerWithoutRaft(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.host(), s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Manager, a)
		w.join("w", tokens.Worker, a)
		a.voters(a, b, c)
		working := func(h *host, want map[string]bool) {
			t.Helper()
			h.until("the status of the managers", func() error {
				st, err := h.Raft(h.ctx())
				if err != nil {
					return err
				}
				got := map[string]bool{}
				for _, x := range st.Servers {
					got[x.ID] = x.Trouble == ""
				}
				if fmt.Sprint(got) != fmt.Sprint(want) {
					return fmt.Errorf("%v, want %v: %+v", got, want, st)
				}
				return nil
			})
		}
		for _, h := range []*host{a, b, c, w} {
			working(h, map[string]bool{a.id(): true, b.id(): true, c.id(): true})
		}
		if err := b.raft().Raft.Stop(b.ctx()); err != nil {
			t.Fatal(err)
		}
		for _, h := range []*host{a, b, w} {
			working(h, map[string]bool{a.id(): true, b.id(): false, c.id(): true})
		}
		if index := b.propose(network("blue", 1)).Index; b.Tables().Index() < index {
			t.Error("its copy does not show what it proposed")
		}
		lost := c.id()
		c.halt()
		working(w, map[string]bool{a.id(): true, b.id(): false, lost: false})
	})
}
