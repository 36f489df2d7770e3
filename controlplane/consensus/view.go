package consensus

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// View is the state of this node's Raft server. A stopped server has only its State.
type View struct {
	Leadership
	Since     time.Time // when State began; zero = it has not changed in this session
	Candidacy time.Time // when this node last became a candidate; zero = not in this session
	Term      uint64
	Last      uint64 // index of the last entry in the log
	Commit    uint64 // index of the last entry that is known to be committed
	Applied   uint64 // index of the last entry that was passed to the FSM
}

// View returns the state of this node's server from memory. It waits for neither the disk nor other nodes. The fields are
// read one by one, so during an election the term may be newer than the role.
func (r *Raft) View() View {
	s := r.current()
	v := View{Leadership: s.leadership()}
	if v.State == Stopped {
		return v
	}
	v.Since, v.Candidacy = s.roles.get()
	v.Term = s.raft.CurrentTerm()
	v.Applied, v.Commit, v.Last = s.raft.AppliedIndex(), s.raft.CommitIndex(), s.raft.LastIndex()
	return v
}

// roleTimes records when a server changes its role. The winner of an election is a candidate for only a few
// milliseconds, which a caller that polls would miss.
type roleTimes struct {
	mu        sync.Mutex
	since     time.Time
	candidacy time.Time
}

// record runs in the main loop of hashicorp/raft and must not block.
func (t *roleTimes) record(o *raft.Observation) {
	state, ok := o.Data.(raft.RaftState)
	if !ok {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = time.Now()
	if state == raft.Candidate {
		t.candidacy = t.since
	}
}

func (t *roleTimes) get() (since, candidacy time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.since, t.candidacy
}
