package consensus

import (
	"context"

	"github.com/hashicorp/raft"
)

// leadership returns this node's current view of the leader.
func (r *Raft) leadership() Leadership { return r.current().leadership() }

func (s *session) leadership() Leadership {
	if s == nil {
		return Leadership{State: Stopped}
	}
	l := Leadership{State: Follower}
	switch s.raft.State() {
	case raft.Leader:
		l.State = Leader
	case raft.Candidate:
		l.State = Candidate
	case raft.Shutdown:
		l.State = Stopped
	}
	address, id := s.raft.LeaderWithID()
	l.LeaderID, l.LeaderAddress = string(id), string(address)
	return l
}

// State returns this node's Raft role.
func (r *Raft) State() State { return r.leadership().State }

// IsLeader reports whether this node considers itself the leader. Another one may already have been elected. Only a
// successful Propose or Read proves leadership.
func (r *Raft) IsLeader() bool { return r.State() == Leader }

// Leader returns the leader that this node knows of; empty strings if none.
func (r *Raft) Leader() (id, address string) {
	l := r.leadership()
	return l.LeaderID, l.LeaderAddress
}

// Watch returns a channel that delivers the current leadership and each later change. A slow reader gets only the
// latest value. The channel is closed when ctx ends or Stop is called.
func (r *Raft) Watch(ctx context.Context) <-chan Leadership {
	c := make(chan Leadership, 1)
	r.mu.Lock()
	defer r.mu.Unlock()
	c <- r.session.leadership()
	if r.watchers == nil {
		close(c)
		return c
	}
	r.watchers[c] = struct{}{}
	context.AfterFunc(ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if _, there := r.watchers[c]; there {
			delete(r.watchers, c)
			close(c)
		}
	})
	return c
}

// notify passes the present leadership to all watchers, if it has changed.
func (r *Raft) notify() {
	r.mu.Lock() // lock before reading, so that concurrent calls publish in order
	defer r.mu.Unlock()
	now := r.session.leadership()
	if now == r.published {
		return
	}
	r.published = now
	for c := range r.watchers {
		select {
		case <-c: // drop the stale value
		default:
		}
		c <- now // there is room: only this function sends, under mu
	}
}

// unwatch closes all watch channels.
func (r *Raft) unwatch() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.watchers {
		close(c)
	}
	r.watchers = nil
}
