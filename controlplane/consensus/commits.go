package consensus

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

// commitPause delays the commit notification after a follower's response. It allows the commit to complete and further
// entries, which carry the commit index, to arrive.
const commitPause = 20 * time.Millisecond

// sendCommits sends followers the commit index as soon as it changes. Without new entries, hashicorp/raft would wait
// one to two times Timing.Commit. A failed or premature message is repeated after the follower's next response, at the
// latest after a heartbeat. So are entries that hashicorp/raft could not send.
func (s *session) sendCommits(ctx context.Context) {
	var senders sync.WaitGroup
	defer senders.Wait()
	for {
		select {
		case <-s.trans.news:
		case <-s.trans.back:
			s.sendAgain()
			continue
		case <-ctx.Done():
			return
		}
		if loop.Sleep(ctx, commitPause) {
			s.sendCommit(&senders)
		}
	}
}

// sendAgain makes hashicorp/raft send entries to a follower that answers again. After a failed message it would
// otherwise wait for Timing.Commit or for a new entry. The barrier is such an entry, and nobody waits for its result.
func (s *session) sendAgain() {
	if s.isLeader() {
		s.raft.Barrier(s.r.cfg.Timing.Heartbeat) // the timeout limits the wait for the main loop
	}
}

// sendCommit sends the commit index to followers that have the last committed entry and may not know that it is
// committed. The others get it when they have the entry.
func (s *session) sendCommit(senders *sync.WaitGroup) {
	term := s.raft.CurrentTerm()
	if !s.isLeader() || s.raft.CurrentTerm() != term {
		return // the message would carry a term in which another node leads
	}
	index := s.raft.CommitIndex()
	due := s.trans.needCommit(s.servers(), term, index)
	if len(due) == 0 {
		return
	}
	var last raft.Log
	if err := s.store.entry(index, &last); err != nil {
		return // it is in a snapshot only, or the session ends
	}
	for _, x := range due {
		if !s.trans.beginNotify(x.ID) {
			continue
		}
		senders.Go(func() {
			defer s.trans.endNotify(x.ID)
			if err := s.trans.commit(s.r.cfg.ID, x.ID, x.Address, term, &last); err != nil {
				s.r.cfg.Log.Debug("cannot send a manager the commit index; will retry", "id", x.ID, "error", err)
			}
		})
	}
}

// needCommit returns the servers that have the log up to an index, and may not know that it is committed.
func (t *transport) needCommit(servers []Server, term, index uint64) []Server {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []Server
	for _, x := range servers {
		if p := t.peers[raft.ServerID(x.ID)]; p.term == term && p.committed < index && p.match >= index {
			out = append(out, x)
		}
	}
	return out
}

// beginNotify reserves the single in-flight commit message to a server and reports whether it succeeded. An
// unresponsive server thus blocks at most one goroutine.
func (t *transport) beginNotify(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.notifying[id] {
		return false
	}
	t.notifying[id] = true
	return true
}

func (t *transport) endNotify(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.notifying, id)
}

// commit sends an empty AppendEntries with last as both the previous entry and the commit index. A server with a
// different entry at that index rejects it.
func (t *transport) commit(self, id, to string, term uint64, last *raft.Log) error {
	q := t.request(self, term)
	q.PrevLogEntry, q.PrevLogTerm, q.LeaderCommitIndex = last.Index, last.Term, last.Index
	var a raft.AppendEntriesResponse
	return t.AppendEntries(raft.ServerID(id), raft.ServerAddress(to), q, &a)
}

// forget makes the leader resend the commit index to all servers. A new connection may mean that a server restarted and
// lost the index.
func (t *transport) forget() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, p := range t.peers {
		p.committed = 0
		t.peers[id] = p
	}
}
