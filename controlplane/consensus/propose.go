package consensus

import (
	"context"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

// Propose replicates a command and returns the local FSM's result and the entry's index. On a follower it returns
// *NotLeaderError and changes nothing. ErrUnknownOutcome, which it also returns when ctx ends, means that the command
// may have been applied or may still be.
func (r *Raft) Propose(ctx context.Context, command []byte) (result any, index uint64, err error) {
	if len(command) > maxCommand {
		return nil, 0, fmt.Errorf("propose a command of %d bytes: at most %d are allowed", len(command), maxCommand)
	}
	if err := ctx.Err(); err != nil {
		return nil, 0, fmt.Errorf("propose a command: %w", err)
	}
	s, err := r.useAsLeader()
	if err != nil {
		return nil, 0, err
	}
	var f raft.ApplyFuture
	err = s.await(ctx, func() error {
		f = s.raft.Apply(command, enqueueTimeout(ctx))
		return f.Error()
	})
	switch {
	case err == nil:
	case s.store.failure() != nil:
		// A failed write may still have reached the disk, where the next session finds it.
		return nil, 0, fmt.Errorf("%w (%w)", ErrUnknownOutcome, err)
	default:
		return nil, 0, r.outcome(err)
	}
	if bad, ok := f.Response().(error); ok {
		return nil, 0, bad
	}
	return f.Response(), f.Index(), nil
}

// failure returns the store's first error.
func (s *store) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Read makes a read of the FSM linearizable: read sees every command whose Propose returned, on any manager, before
// Read was called. read must be repeatable, and its result is valid only if Read returns nil. On a follower Read
// returns *NotLeaderError.
//
// The order of the steps matters. First, a barrier, once per term, ensures that the FSM has everything that earlier
// leaders committed. Then read runs. Finally, a quorum of voters must confirm this leader's term in response to
// messages sent after the read. That proves that no other leader committed anything before the read. Verifying first
// would leave a gap. So would a response to an older message, such as one that waited in a socket buffer during a
// process pause.
func (r *Raft) Read(ctx context.Context, read func()) error {
	s, err := r.use()
	if err != nil {
		return err
	}
	term, err := s.ready(ctx)
	if err != nil {
		return err
	}
	read()
	return s.verifier.verify(ctx, term)
}

// ready waits until the FSM has all entries committed before this node became leader, and returns the term.
func (s *session) ready(ctx context.Context) (term uint64, err error) {
	term = s.raft.CurrentTerm()
	if !s.isLeader() {
		return 0, s.r.notLeader()
	}
	s.verifier.mu.Lock()
	done := s.verifier.ready == term
	s.verifier.mu.Unlock()
	if done {
		return term, nil
	}
	err = s.await(ctx, func() error { return s.raft.Barrier(enqueueTimeout(ctx)).Error() })
	if err != nil {
		// A barrier changes nothing, so the outcome is not in doubt.
		if ctx.Err() != nil {
			return 0, fmt.Errorf("wait until this new leader has caught up: %w", context.Cause(ctx))
		}
		return 0, s.r.notLeader()
	}
	if s.raft.CurrentTerm() != term {
		return 0, s.r.notLeader() // the barrier may belong to another term
	}
	s.verifier.mu.Lock()
	s.verifier.ready = max(s.verifier.ready, term)
	s.verifier.mu.Unlock()
	return term, nil
}

// verifier confirms this node's leadership with the voters. Concurrent reads share a round.
type verifier struct {
	s *session

	mu      sync.Mutex
	ready   uint64            // the last term in which this node led and its FSM had caught up
	waiting map[uint64]*round // by term: rounds that have not begun
	work    loop.Signal       // there is a round that has not begun
}

// round is one heartbeat to all voters.
type round struct {
	done chan struct{}
	err  error // read after done is closed
}

func (v *verifier) init(s *session) {
	v.s, v.waiting, v.work = s, map[uint64]*round{}, loop.NewSignal()
}

// verify returns nil if this node was the leader of a term at a moment after the call.
func (v *verifier) verify(ctx context.Context, term uint64) error {
	v.mu.Lock()
	q := v.waiting[term]
	if q == nil {
		q = &round{done: make(chan struct{})}
		v.waiting[term] = q
	}
	v.mu.Unlock()
	v.work.Notify()
	select {
	case <-q.done:
		return q.err
	case <-ctx.Done():
		return fmt.Errorf("verify that this manager is still the leader: %w", context.Cause(ctx))
	case <-v.s.gone:
		return v.s.r.notLeader()
	}
}

// run starts the rounds. A round ends as soon as a quorum responds, so an unresponsive voter does not delay reads.
func (v *verifier) run(ctx context.Context) {
	var rounds sync.WaitGroup
	defer rounds.Wait()
	for loop.Wait(ctx, v.work, loop.Idle) {
		v.mu.Lock()
		waiting := v.waiting
		v.waiting = map[uint64]*round{}
		v.mu.Unlock()
		for term, q := range waiting {
			q.err = v.ask(ctx, &rounds, term)
			close(q.done)
		}
	}
}

// ask sends a heartbeat for term to all voters and returns nil once a quorum accepts it.
func (v *verifier) ask(ctx context.Context, rounds *sync.WaitGroup, term uint64) error {
	s := v.s
	need, have := 0, 0
	var others []Server
	for _, x := range s.servers() {
		if !x.Voter {
			continue
		}
		need++
		if x.ID == s.r.cfg.ID {
			have++
		} else {
			others = append(others, x)
		}
	}
	need = need/2 + 1
	answers := make(chan bool, len(others))
	for _, x := range others {
		rounds.Go(func() {
			ok, err := s.trans.heartbeat(s.r.cfg.ID, x.ID, x.Address, term)
			answers <- ok && err == nil
		})
	}
	ctx, cancel := context.WithTimeout(ctx, s.r.cfg.Timing.rpcTimeout())
	defer cancel()
	for left := len(others); have < need; left-- {
		if left == 0 {
			return s.r.notLeader()
		}
		select {
		case ok := <-answers:
			if ok {
				have++
			}

		case <-ctx.Done():
			return s.r.notLeader()
		}
	}
	return nil
}
