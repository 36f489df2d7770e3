package consensus

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

// hashicorp/raft sends heartbeats from one timer per follower, at a tenth to a fifth of HeartbeatTimeout. Each timer
// wakes this manager twice. Followers also use that timeout to detect a lost leader, but the leader does not. On the
// leader, this package therefore multiplies it by slowFactor and sends all heartbeats from a single timer.
// hashicorp/raft's timers remain as a fallback while its main loop waits for the disk.
const (
	slowFactor = 3
	// beatsPerTimeout is the number of heartbeats per Timing.Heartbeat. A follower tolerates two lost heartbeats in a
	// row. With only hashicorp/raft's slowed timers it would tolerate none.
	beatsPerTimeout = 4
)

// beats decides when a session sends heartbeats.
type beats struct {
	recheck loop.Signal // the leader, the voters or their reachability may have changed

	mu      sync.Mutex
	failing map[raft.ServerID]bool // servers that do not answer: hashicorp/raft backs off, up to half of its timeout
	held    int                    // leadership transfers in progress, which also use hashicorp/raft's timeout
}

func (b *beats) init() { b.recheck, b.failing = loop.NewSignal(), map[raft.ServerID]bool{} }

// observe passes changes of leadership to Watch, and wakes the parts of the session that depend on them.
func (s *session) observe(ctx context.Context) {
	// hashicorp/raft notifies after each change. A dropped notification is harmless, because the queued one triggers
	// the same checks.
	changes := make(chan raft.Observation, 1)
	o := raft.NewObserver(changes, false, func(o *raft.Observation) bool {
		s.roles.record(o) // here, because the channel drops reports
		return s.beats.concerns(o)
	})
	s.raft.RegisterObserver(o)
	defer s.raft.DeregisterObserver(o)
	for {
		s.r.notify()
		s.r.servers.Notify()
		s.beats.recheck.Notify()
		select {
		case <-changes:
		case <-ctx.Done():
			return
		}
	}
}

// concerns records an observation and reports whether it requires a check.
func (b *beats) concerns(o *raft.Observation) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	had := len(b.failing)
	switch what := o.Data.(type) {
	case raft.LeaderObservation:
		return true
	case raft.RaftState:
		b.failing = map[raft.ServerID]bool{}
		return true
	case raft.PeerObservation:
		delete(b.failing, what.Peer.ID)
		return true
	case raft.FailedHeartbeatObservation:
		b.failing[what.PeerID] = true
	case raft.ResumedHeartbeatObservation:
		delete(b.failing, what.PeerID)
	}
	return len(b.failing) != had
}

// hold restores the normal timeout of hashicorp/raft while leadership is handed over.
func (s *session) hold(on bool) {
	s.beats.mu.Lock()
	if on {
		s.beats.held++
	} else {
		s.beats.held--
	}
	s.beats.mu.Unlock()
	s.pace()
}

// pace switches hashicorp/raft between the normal and the slowed timeout.
func (s *session) pace() {
	s.beats.mu.Lock()
	defer s.beats.mu.Unlock()
	t := s.r.cfg.Timing
	// hashicorp/raft may still report a removed server as failing. And if the leader has the only vote, it sends
	// nothing when beat asks it to.
	failing := slices.ContainsFunc(s.servers(), func(x Server) bool { return s.beats.failing[raft.ServerID(x.ID)] })
	if s.isLeader() && s.hasOtherVoters() && !failing && s.beats.held == 0 {
		t.Heartbeat *= slowFactor
		t.Election *= slowFactor // must not be shorter
	}
	c := s.raft.ReloadableConfig()
	if c.HeartbeatTimeout == t.Heartbeat {
		return
	}
	c.HeartbeatTimeout, c.ElectionTimeout = t.Heartbeat, t.Election
	if err := s.raft.ReloadConfig(c); err != nil {
		s.r.cfg.Log.Warn("cannot change how often heartbeats are sent", "error", err)
	}
}

// beat sends heartbeats while this node leads other voters, and adjusts the timeout of hashicorp/raft.
func (s *session) beat(ctx context.Context) {
	for {
		s.pace()
		var due <-chan time.Time
		if s.isLeader() && s.hasOtherVoters() {
			due = time.After(loop.UntilWhole(time.Now(), s.r.cfg.Timing.Heartbeat/beatsPerTimeout))
		}
		select {
		case <-due:
			s.raft.VerifyLeader() // asks all voters, which is what sends the heartbeats; the answer does not matter
		case <-s.beats.recheck:
		case <-ctx.Done():
			return
		}
	}
}
