package consensus

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

// hashicorp/raft has a timer for each follower that sends it a heartbeat every tenth to fifth of its
// HeartbeatTimeout, which is also the time after which a follower misses its leader. Each timer wakes this manager
// twice. So on a leader, which misses nobody, this package sets a timeout that is longer by slowFactor, and sends all
// heartbeats at the same time with one timer of its own. The timers of hashicorp/raft are left for when its main loop
// is busy with the disk.
const (
	slowFactor = 3
	// beatsPerTimeout is how many heartbeats beat sends in Timing.Heartbeat. A follower that misses two in a row
	// still hears from its leader in time. The heartbeats of hashicorp/raft itself are slower: with these alone, a
	// follower could afford to miss none.
	beatsPerTimeout = 4
)

// beats decides when a session sends heartbeats.
type beats struct {
	look loop.Signal // the leader, the voters, or those that answer may have changed

	mu      sync.Mutex
	failing map[raft.ServerID]bool // servers that do not answer: hashicorp/raft backs off, up to half of its timeout
	held    int                    // how many handovers of leadership are under way, which use the timeout of hashicorp/raft, too
}

func (b *beats) init() { b.look, b.failing = loop.NewSignal(), map[raft.ServerID]bool{} }

// observe passes changes of leadership to Watch, and wakes the parts of the session that depend on them.
func (s *session) observe(ctx context.Context) {
	// hashicorp/raft reports a change after it has made it. A report that finds no room is not needed: the one in the
	// channel says the same.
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
		s.beats.look.Notify()
		select {
		case <-changes:
		case <-ctx.Done():
			return
		}
	}
}

// concerns records what hashicorp/raft reports, and returns whether something has to be checked.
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

// pace sets the timeout of hashicorp/raft that is right at the moment.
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
		case <-s.beats.look:
		case <-ctx.Done():
			return
		}
	}
}
