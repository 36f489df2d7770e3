package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

// maxBehind is how many entries a non-voter may lag and still count as caught up.
const maxBehind = 256

// Server is a member of the Raft configuration.
type Server struct {
	ID      string
	Address string // host:port
	Voter   bool   // false while it catches up
}

func (s *session) servers() []Server {
	conf := s.raft.GetConfiguration().Configuration() // does not block
	out := make([]Server, 0, len(conf.Servers))
	for _, x := range conf.Servers {
		out = append(out, Server{ID: string(x.ID), Address: string(x.Address), Voter: x.Suffrage == raft.Voter})
	}
	return out
}

// Servers returns the latest Raft configuration, even if it is uncommitted. It returns nil while Raft is stopped.
func (r *Raft) Servers() []Server {
	if s := r.current(); s != nil {
		return s.servers()
	}
	return nil
}

func (s *session) isLeader() bool { return s.raft.State() == raft.Leader }

func (s *session) hasOtherVoters() bool {
	return slices.ContainsFunc(s.servers(), func(x Server) bool { return x.Voter && x.ID != s.r.cfg.ID })
}

// useAsLeader is like use, but fails unless this node is the leader.
func (r *Raft) useAsLeader() (*session, error) {
	s, err := r.use()
	if err == nil && !s.isLeader() {
		return nil, r.notLeader()
	}
	return s, err
}

// change applies a configuration change on the leader.
func (r *Raft) change(
	ctx context.Context, what, id string, f func(s *session, id raft.ServerID, wait time.Duration) raft.IndexFuture,
) error {
	s, err := r.useAsLeader()
	if err != nil {
		return err
	}
	err = s.await(ctx, func() error { return f(s, raft.ServerID(id), enqueueTimeout(ctx)).Error() })
	if err := r.outcome(err); err != nil {
		return fmt.Errorf("%s server %s: %w", what, id, err)
	}
	return nil
}

// AddNonvoter adds a server, or updates the address of an existing one without changing its vote. The leader promotes a
// non-voter that has kept up for Config.StabilizeTime. AddNonvoter works only on the leader and waits for the commit.
func (r *Raft) AddNonvoter(ctx context.Context, id, address string) error {
	if id == "" {
		return errors.New("add a server: no ID is given")
	}
	if err := checkAddress(address); err != nil {
		return fmt.Errorf("add server %s: %w", id, err)
	}
	return r.change(ctx, "add", id, func(s *session, id raft.ServerID, wait time.Duration) raft.IndexFuture {
		isMember := slices.ContainsFunc(s.servers(), func(x Server) bool { return x.ID == string(id) })
		if !isMember {
			s.trans.dropProgress(id)
		}
		return s.raft.AddNonvoter(id, raft.ServerAddress(address), 0, wait)
	})
}

// Remove removes a server. An unknown ID is not an error. It works only on the leader and does not check quorum, so
// call CanLose first.
func (r *Raft) Remove(ctx context.Context, id string) error {
	return r.change(ctx, "remove", id, func(s *session, id raft.ServerID, wait time.Duration) raft.IndexFuture {
		return s.raft.RemoveServer(id, 0, wait)
	})
}

// Demote turns a voter into a non-voter. Config.WantVoter must return false for it, or it is promoted again. Demote
// works only on the leader. Call CanLose first.
func (r *Raft) Demote(ctx context.Context, id string) error {
	return r.change(ctx, "demote", id, func(s *session, id raft.ServerID, wait time.Duration) raft.IndexFuture {
		return s.raft.DemoteVoter(id, 0, wait)
	})
}

// CanLose returns an error if removing a server would break quorum. It counts only voters that are responding. It works
// only on the leader.
func (r *Raft) CanLose(id string) error {
	s, err := r.useAsLeader()
	if err != nil {
		return err
	}
	term := s.raft.CurrentTerm()
	left, answer, voter := 0, 0, false
	var silent []string
	for _, x := range s.servers() {
		switch {
		case !x.Voter:
		case x.ID == id:
			voter = true
		default:
			left++
			if x.ID == r.cfg.ID || s.inContact(x.ID, term) {
				answer++
			} else {
				silent = append(silent, x.ID)
			}
		}
	}
	switch need := left/2 + 1; {
	case !voter:
		return nil
	case left == 0:
		return fmt.Errorf("%s is the only manager with a vote: promote another node, and wait until it votes", id)
	case answer < need:
		return fmt.Errorf("without %s, %d managers with a vote are left and %d of them have to work, "+
			"but only %d do (no answer from %v): repair or remove those first", id, left, need, answer, silent)
	}
	return nil
}

// inContact reports whether a server recently responded to the leader of term.
func (s *session) inContact(id string, term uint64) bool {
	return time.Since(s.trans.of(id, term).contact) <= s.r.cfg.Timing.Election
}

// TransferLeadership transfers leadership to the reachable voter with the longest log. It works only on the leader.
func (r *Raft) TransferLeadership(ctx context.Context) error {
	s, err := r.useAsLeader()
	if err != nil {
		return err
	}
	return s.transfer(ctx)
}

// transfer tries the reachable voters in turn. hashicorp/raft's own choice ignores whether the target is up.
func (s *session) transfer(ctx context.Context) error {
	s.hold(true)
	defer s.hold(false)
	term := s.raft.CurrentTerm()
	others := slices.DeleteFunc(s.servers(), func(x Server) bool {
		return !x.Voter || x.ID == s.r.cfg.ID || !s.inContact(x.ID, term)
	})
	if len(others) == 0 {
		return errors.New("hand leadership over: no other manager with a vote answers")
	}
	slices.SortStableFunc(others, func(a, b Server) int {
		return cmp.Compare(s.trans.of(b.ID, term).match, s.trans.of(a.ID, term).match)
	})
	var errs []error
	for _, x := range others {
		err := s.await(ctx, func() error {
			return s.raft.LeadershipTransferToServer(raft.ServerID(x.ID), raft.ServerAddress(x.Address)).Error()
		})
		if err == nil || !s.isLeader() {
			return nil
		}
		errs = append(errs, fmt.Errorf("hand leadership over to %s: %w", x.ID, err))
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(errs...)
}

// autopilot runs on the leader and promotes wanted non-voters that have kept up long enough. It sleeps while there are
// no non-voters.
func (s *session) autopilot(ctx context.Context) {
	var again <-chan time.Time
	var term uint64
	since := map[string]time.Time{} // when each non-voter caught up
	for {
		select {
		case <-s.r.servers:
			s.beats.recheck.Notify()
		case <-again:
		case <-ctx.Done():
			return
		}
		again = nil
		if t := s.raft.CurrentTerm(); t != term || !s.isLeader() {
			term = t
			clear(since)
		}
		if s.isLeader() && s.promote(ctx, term, since) {
			again = time.After(max(s.r.cfg.StabilizeTime/10, time.Millisecond))
		}
	}
}

// promote promotes at most one eligible non-voter and reports whether any non-voters exist.
// since records when each non-voter began to keep up with the log.
func (s *session) promote(ctx context.Context, term uint64, since map[string]time.Time) (hasNonVoters bool) {
	cfg := &s.r.cfg
	wanted := func(id string) bool { return cfg.WantVoter == nil || cfg.WantVoter(id) }
	now := time.Now()
	for _, x := range s.servers() {
		hasNonVoters = hasNonVoters || !x.Voter
		keepsUp := s.inContact(x.ID, term) && s.trans.of(x.ID, term).match+maxBehind >= s.raft.LastIndex()
		if x.Voter || !keepsUp || s.trans.of(x.ID, term).match == 0 {
			delete(since, x.ID)
			continue
		}
		if _, known := since[x.ID]; !known {
			since[x.ID] = now
		}
		if now.Sub(since[x.ID]) < cfg.StabilizeTime || !wanted(x.ID) {
			continue
		}
		if !s.answersAgain(ctx, x.ID, term) || !wanted(x.ID) { // it may have been demoted meanwhile
			return true
		}
		s.giveVote(ctx, x)
		return true // one at a time, because each promotion changes the quorum
	}
	return hasNonVoters
}

// giveVote makes a server a voter, and logs the result.
func (s *session) giveVote(ctx context.Context, x Server) {
	cfg := &s.r.cfg
	bounded, cancel := context.WithTimeout(ctx, cfg.Timing.rpcTimeout())
	err := s.await(bounded, func() error {
		return s.raft.AddVoter(raft.ServerID(x.ID), raft.ServerAddress(x.Address), 0, enqueueTimeout(bounded)).Error()
	})
	cancel()
	if err != nil {
		cfg.Log.Warn("cannot promote a manager yet", "id", x.ID, "error", err)
	} else {
		cfg.Log.Info("a manager has a vote now", "id", x.ID)
	}
}

// answersAgain waits for a server's next response. Its last one may be seconds old, and a sole voter that promotes a lost server has no
// quorum left to undo that.
func (s *session) answersAgain(ctx context.Context, id string, term uint64) bool {
	const pollEvery = 5 * time.Millisecond
	asked := time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.r.cfg.Timing.Election)
	defer cancel()
	return loop.Until(ctx, pollEvery, func() bool { return s.trans.of(id, term).contact.After(asked) })
}
