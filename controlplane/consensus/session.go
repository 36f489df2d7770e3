package consensus

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
)

// session is one run of hashicorp/raft.
type session struct {
	r     *Raft
	raft  *raft.Raft
	store *store
	snaps *snapshots
	trans *transport

	failOnce sync.Once
	failed   chan error    // gets the error that ends the session
	gone     chan struct{} // closed once hashicorp/raft has shut down
	end      context.CancelFunc
	routines sync.WaitGroup

	verifier verifier
	beats    beats
	roles    roleTimes

	callsMu sync.Mutex
	calls   int           // pending
	quiet   chan struct{} // closed when the last pending call ends, if somebody waits for that

	restoreMu sync.Mutex
	restoring func() bool // whether hashicorp/raft would panic on a shutdown now; nil = no
}

// file is the path of raft.db.
func (c *Config) file() string { return filepath.Join(c.Dir, "raft.db") }

// checkFile verifies raft.db before bbolt opens it. It waits for the lock, because an exiting daemon may still be
// writing. empty reports a file that is missing or was never written.
func checkFile(path string) (empty bool, err error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	defer f.Close() // releases the lock
	deadline := time.Now().Add(lockTimeout)
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			break
		}
		if err != unix.EINTR && err != unix.EWOULDBLOCK {
			return false, fmt.Errorf("lock %s: %w", path, err)
		}
		if time.Now().After(deadline) {
			return false, fmt.Errorf("%s: %w", path, ErrLocked)
		}
		time.Sleep(20 * time.Millisecond)
	}
	st, err := f.Stat()
	if err != nil {
		return false, err
	}
	if st.Size() == 0 {
		return true, nil // the creator was killed before its first write; bbolt initializes the file
	}
	empty, err = checkPages(f, st.Size())
	if err != nil {
		return false, damaged(path, "%v", err)
	}
	return empty, nil
}

// openStore verifies and opens raft.db and the snapshots. It verifies in read-only mode, because opening a database for
// writing modifies it.
func (r *Raft) openStore() (*store, *snapshots, error) {
	path := r.cfg.file()
	empty, err := checkFile(path)
	if err != nil {
		return nil, nil, err
	}
	sn, err := openSnapshots(r.cfg.Dir, r.raftConf.Logger)
	if err != nil {
		return nil, nil, err
	}
	st := &store{
		path:    path,
		broke:   make(chan struct{}),
		watch:   &diskWatch{limit: r.cfg.Disk.Limit, window: r.cfg.Disk.Window, began: loop.NewSignal()},
		covered: sn.newest.Load,
	}
	if !empty {
		if err := r.verifyReadOnly(st, sn); err != nil {
			return nil, nil, err
		}
	}
	if err := r.openGuarded(st, false); err != nil {
		return nil, nil, err
	}
	if empty { // only opening it for writing has created its buckets
		if err := checkContent(st, sn, r.cfg.Log); err != nil {
			return nil, nil, errors.Join(err, st.close())
		}
	}
	return st, sn, nil
}

// verifyReadOnly checks the content of an existing database and of the snapshots, and closes the database again.
func (r *Raft) verifyReadOnly(st *store, sn *snapshots) error {
	if err := r.openGuarded(st, true); err != nil {
		return err
	}
	if err := checkContent(st, sn, r.cfg.Log); err != nil {
		return errors.Join(err, st.close())
	}
	return st.guard("close", st.db.Close)
}

// openGuarded opens the database of a store under the store's guard.
func (r *Raft) openGuarded(st *store, readOnly bool) error {
	return st.guard("open", func() (err error) {
		st.db, err = r.openDB(st.path, readOnly)
		return err
	})
}

// openSession opens the stores and starts hashicorp/raft.
func (r *Raft) openSession() (_ *session, err error) {
	st, sn, err := r.openStore()
	if err != nil {
		return nil, err
	}
	s := &session{r: r, store: st, snaps: sn, failed: make(chan error, 1), gone: make(chan struct{})}
	defer func() {
		if err != nil {
			err = errors.Join(err, st.close())
		}
	}()
	if err := r.checkPosition(st, sn); err != nil {
		return nil, err
	}
	st.onFail, st.onCut = s.fail, s.overtaken
	stream := newSessionStream(r.cfg.Stream, r.cfg.Address, r.cfg.Timing.rpcTimeout())
	s.trans = newTransport(stream, r.cfg.Timing.rpcTimeout(), r.cfg.ResolveAddress, r.raftConf.Logger)
	r.machine.begin()
	s.raft, err = s.start()
	if err != nil {
		return nil, errors.Join(err, s.trans.Close())
	}
	r.machine.opened()
	st.live.Store(true)
	var ctx context.Context
	ctx, s.end = context.WithCancel(context.Background())
	s.verifier.init(s)
	s.beats.init()
	s.routines.Go(func() { s.observe(ctx) })
	s.routines.Go(func() { s.beat(ctx) })
	s.routines.Go(func() { s.autopilot(ctx) })
	s.routines.Go(func() { s.watchDisk(ctx) })
	s.routines.Go(func() { s.verifier.run(ctx) })
	s.routines.Go(func() { s.sendCommits(ctx) })
	return s, nil
}

// start calls raft.NewRaft and recovers from its panics on bad data.
func (s *session) start() (out *raft.Raft, err error) {
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		out = nil
		err = s.refusal()
		if err != nil {
			return // it fell back to an older snapshot, which the log may not continue
		}
		err = s.store.failure()
		if err != nil {
			return // it failed to save its term, which is its first write
		}
		if cause, ok := p.(error); ok && isFatal(cause) {
			err = cause // an entry that cannot be read
			return
		}
		s.r.cfg.Log.Error("hashicorp/raft panicked at start", "panic", p, "stack", string(debug.Stack()))
		err = damaged(s.store.path, "Raft cannot start from it: %v", p)
	}()
	conf := *s.r.raftConf
	out, err = raft.NewRaft(&conf, s.r.machine, s.store, s.store, s.snaps, s.trans)
	if refused := s.refusal(); refused != nil {
		if err == nil {
			_ = out.Shutdown().Error()
		}
		return nil, refused
	}
	if err != nil {
		return nil, fmt.Errorf("start Raft from %s: %w", s.r.cfg.Dir, err)
	}
	return out, nil
}

// refusal returns an error if the FSM rejected a snapshot during startup.
func (s *session) refusal() error {
	if refused := s.r.machine.refusal(); refused != nil {
		return fatal{fmt.Errorf("%s: %w; if a newer overlayd wrote it, install that version again",
			filepath.Join(s.r.cfg.Dir, snapshotDir), refused)}
	}
	return nil
}

// checkPosition verifies that the FSM's history, from an earlier session, matches the stores. Recover may have
// rewritten the directory between sessions.
func (r *Raft) checkPosition(st *store, sn *snapshots) error {
	index, term := r.machine.position()
	if index == 0 {
		return nil
	}
	list, err := sn.List()
	if err != nil {
		return err
	}
	if len(list) > 0 && (list[0].Index > index || list[0].Index == index && list[0].Term == term) {
		return nil // the snapshot is at or ahead of the FSM
	}
	var l raft.Log
	if err := st.entry(index, &l); err != nil || l.Term != term {
		return fatal{fmt.Errorf("%s was changed by another process while this one could not use it: restart overlayd on this node",
			r.cfg.Dir)}
	}
	return nil
}

// fail ends the session. It may be called from any goroutine and does not block.
func (s *session) fail(err error) {
	s.failOnce.Do(func() {
		s.failed <- err
		// Stop sending, because later messages could depend on a failed write.
		s.trans.cut.Store(true)
	})
}

// close shuts down hashicorp/raft and closes the stores. It blocks while a disk write is pending.
func (s *session) close() error {
	s.end()
	s.r.cfg.Log.Debug("closing Raft", "dir", s.r.cfg.Dir)
	err := s.trans.Close() // a leader without contact steps down, which answers the pending calls
	s.drain()
	err = errors.Join(err, s.raft.Shutdown().Error())
	s.trans.stream.wait()
	close(s.gone)
	s.routines.Wait()
	return errors.Join(err, s.store.close())
}

// drain waits until hashicorp/raft can shut down safely. During a restore it would panic. It would also abandon calls
// whose entries are queued for the FSM. That is harmless, so the wait for those calls is bounded.
func (s *session) drain() {
	loop.Wait(context.Background(), s.idle(), 2*s.r.cfg.Timing.Lease+s.r.cfg.Timing.Commit)
	loop.Until(context.Background(), time.Millisecond, func() bool {
		s.restoreMu.Lock()
		defer s.restoreMu.Unlock()
		return s.restoring == nil || !s.restoring()
	})
}

// await runs f, which waits for a hashicorp/raft future, and returns its result. If ctx or the session ends first, it
// returns ErrUnknownOutcome.
func (s *session) await(ctx context.Context, f func() error) error {
	s.callsMu.Lock()
	s.calls++
	s.callsMu.Unlock()
	done := make(chan error, 1)
	go func() {
		done <- f()
		s.callsMu.Lock()
		defer s.callsMu.Unlock()
		s.calls--
		if s.calls == 0 && s.quiet != nil {
			close(s.quiet)
			s.quiet = nil
		}
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w (%w)", ErrUnknownOutcome, context.Cause(ctx))
	case <-s.gone:
		select {
		case err := <-done:
			return err
		default:
			return fmt.Errorf("%w (this node stopped taking part)", ErrUnknownOutcome)
		}
	}
}

// idle returns a channel that is closed when no call is pending.
func (s *session) idle() <-chan struct{} {
	s.callsMu.Lock()
	defer s.callsMu.Unlock()
	if s.quiet == nil {
		s.quiet = make(chan struct{})
	}
	quiet := s.quiet
	if s.calls == 0 {
		close(quiet)
		s.quiet = nil
	}
	return quiet
}

// enqueueTimeout returns the enqueue timeout for hashicorp/raft: the time left in ctx, or one minute without a
// deadline.
func enqueueTimeout(ctx context.Context) time.Duration {
	if d, ok := ctx.Deadline(); ok {
		return max(time.Until(d), time.Millisecond)
	}
	return time.Minute
}
