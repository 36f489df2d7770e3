package consensus

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	firstBackoff = time.Second      // initial delay before a session is reopened
	maxBackoff   = 30 * time.Second // it doubles up to this
	goodAfter    = time.Minute      // a session that lasts this long resets the backoff
	probeSize    = 1 << 20          // free bytes required before a session is reopened
)

// Raft is this node's Raft server. Create it with Open and end it with Stop.
type Raft struct {
	cfg      Config
	raftConf *raft.Config
	machine  *machine
	openDB   func(path string, readOnly bool) (database, error)

	stopping chan struct{} // closed by Stop
	stopOnce sync.Once
	done     chan struct{} // closed when all goroutines have ended
	failures chan error    // for Failed; holds the latest unread error
	servers  loop.Signal   // triggers a check of the configuration and the leadership

	mu        sync.Mutex
	session   *session // nil while there is none
	err       error    // why session is nil
	stopErr   error    // error from the shutdown
	watchers  map[chan Leadership]struct{}
	published Leadership
}

// State is a node's Raft role.
type State string

// The states. A node that is stopped has no session; Err says why.
const (
	Follower  State = "follower"
	Candidate State = "candidate"
	Leader    State = "leader"
	Stopped   State = "stopped"
)

// Leadership is this node's view of the current leader.
type Leadership struct {
	State         State  // this node's role
	LeaderID      string // "" if no leader is known
	LeaderAddress string
}

// Open verifies and opens the data in Config.Dir and starts Raft. A node without state waits for Bootstrap or for a
// leader's AddNonvoter. Open fails if another process uses the directory (ErrLocked) or its data is corrupt
// (*DamagedError). If the disk is full, it returns a stopped Raft that retries until there is space.
func Open(cfg Config) (*Raft, error) { return open(cfg, openBolt) }

func open(cfg Config, openDB func(string, bool) (database, error)) (*Raft, error) {
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("set up Raft: %w", err)
	}
	r := &Raft{
		cfg: cfg, raftConf: cfg.raftConfig(), machine: &machine{fsm: cfg.FSM}, openDB: openDB,
		stopping: make(chan struct{}), done: make(chan struct{}), failures: make(chan error, 1),
		servers:  loop.NewSignal(),
		watchers: map[chan Leadership]struct{}{}, published: Leadership{State: Stopped},
	}
	r.machine.onServers = r.servers.Notify
	r.machine.onHalt = func(err error) {
		// Called while hashicorp/raft waits for the FSM; the session may not be there yet.
		r.mu.Lock()
		s := r.session
		r.mu.Unlock()
		if s != nil {
			s.fail(err)
		}
	}
	leftovers, err := filepath.Glob(filepath.Join(cfg.Dir, restorePattern))
	if err != nil {
		return nil, fmt.Errorf("set up Raft in %q: %w", cfg.Dir, err)
	}
	s, err := r.openSession()
	if err != nil && (isFatal(err) || !isDiskFull(err)) {
		return nil, fmt.Errorf("open the Raft store: %w", err)
	}
	for _, f := range leftovers {
		_ = os.Remove(f) // left by an interrupted restore
	}
	r.set(s, err)
	go r.accept()
	go r.supervise(s, err)
	return r, nil
}

// accept hands the connections of other managers to the session.
func (r *Raft) accept() {
	for {
		c, err := r.cfg.Stream.Accept()
		if err != nil {
			if !r.sleep(100 * time.Millisecond) { // for example, out of file descriptors
				return
			}
		} else if s := r.current(); s == nil || !s.trans.stream.offer(c) {
			_ = c.Close()
		}
	}
}

// supervise opens a new session when one ends, until Stop.
func (r *Raft) supervise(s *session, err error) {
	defer close(r.done)
	defer r.unwatch()
	backoff := loop.Backoff{Min: firstBackoff, Max: maxBackoff}
	for {
		if s != nil {
			opened := time.Now()
			var stopped bool
			stopped, err = r.awaitEnd(s)
			if stopped {
				return
			}
			if time.Since(opened) > goodAfter {
				backoff.Reset()
			}
		} else {
			r.report(err)
		}
		if isFatal(err) {
			<-r.stopping
			return
		}
		if !r.sleep(backoff.Fail(time.Now())) {
			return
		}
		s, err = r.reopen()
	}
}

// awaitEnd waits until a session fails or Stop is called, and closes the session. After a failure it resets the state machine for the
// next session, and returns the error.
func (r *Raft) awaitEnd(s *session) (stopped bool, err error) {
	if r.machineHalted() != nil {
		s.fail(fatal{r.machineHalted()}) // the machine halted before the session was set
	}
	select {
	case err = <-s.failed:
	case <-r.stopping:
		r.set(nil, ErrStopped)
		cerr := s.close()
		r.mu.Lock()
		r.stopErr = cerr
		r.mu.Unlock()
		return true, nil
	}
	r.report(err)
	if cerr := s.close(); cerr != nil {
		r.cfg.Log.Warn("Raft did not shut down cleanly", "error", cerr)
	}
	if aerr := r.machine.resetFSM(); aerr != nil {
		err = aerr
		r.report(err)
	}
	return false, err
}

// sleep waits for d. It returns false if Stop is called.
func (r *Raft) sleep(d time.Duration) bool { return loop.Wait(context.Background(), r.stopping, d) }

// reopen opens a session after one has failed.
func (r *Raft) reopen() (*session, error) {
	if err := r.probe(); err != nil {
		return nil, err
	}
	s, err := r.openSession()
	if err != nil {
		return nil, err
	}
	r.set(s, nil)
	r.cfg.Log.Info("this manager takes part in Raft again")
	return s, nil
}

// probe checks for free disk space. bbolt can open a file on a full disk and would fail only later.
func (r *Raft) probe() error {
	f, err := os.CreateTemp(r.cfg.Dir, "probe-*"+temporary)
	if err != nil {
		return fmt.Errorf("find out whether the disk works: %w", err)
	}
	defer os.Remove(f.Name())
	_, err = f.Write(make([]byte, probeSize))
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err != nil {
		return fmt.Errorf("find out whether the disk has room for %d bytes: %w", probeSize, err)
	}
	return nil
}

// report logs a failure and publishes it to Err and Failed.
func (r *Raft) report(err error) {
	err = fmt.Errorf("this manager does not take part in Raft: %w", err)
	if r.Err() == nil || r.Err().Error() != err.Error() {
		r.cfg.Log.Error("this manager stopped taking part in Raft; forwarding goes on", "error", err, "permanent", isFatal(err))
	}
	r.set(nil, err)
	for {
		select {
		case r.failures <- err:
			return
		default:
		}
		select { // drop the older error
		case <-r.failures:
		default:
		}
	}
}

func (r *Raft) set(s *session, err error) {
	r.mu.Lock()
	r.session, r.err = s, err
	r.mu.Unlock()
	r.notify()
}

func (r *Raft) machineHalted() error {
	r.machine.mu.Lock()
	defer r.machine.mu.Unlock()
	return r.machine.halted
}

func (r *Raft) current() *session {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.session
}

// use returns the session, or why there is none.
func (r *Raft) use() (*session, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.session == nil {
		return nil, r.err
	}
	return r.session, nil
}

// Err returns why this node is not participating in Raft, or nil if it is.
func (r *Raft) Err() error {
	_, err := r.use()
	return err
}

// Failed delivers an error whenever Raft stops on this node, except through Stop. Raft restarts automatically once the
// cause is gone, unless the data is corrupt or the FSM failed to apply an entry. A slow reader gets only the latest
// error.
func (r *Raft) Failed() <-chan error { return r.failures }

// Stop shuts Raft down and closes Config.Stream. A leader first transfers leadership, if ctx allows. If ctx ends first,
// Stop returns an error and the shutdown continues in the background.
func (r *Raft) Stop(ctx context.Context) error {
	if s := r.current(); s != nil && s.isLeader() && s.hasOtherVoters() {
		bounded, cancel := context.WithTimeout(ctx, 2*r.cfg.Timing.Election)
		if err := s.transfer(bounded); err != nil {
			r.cfg.Log.Warn("leadership was not handed over: the other managers elect a leader after a timeout", "error", err)
		}
		cancel()
	}
	r.stopOnce.Do(func() {
		close(r.stopping)
		_ = r.cfg.Stream.Close()
	})
	select {
	case <-r.done:
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.stopErr
	case <-ctx.Done():
		return fmt.Errorf("stop Raft in %s: %w: a write to the disk may hang", r.cfg.Dir, ctx.Err())
	}
}

// HasState reports whether this node has a log, a snapshot or a vote.
func (r *Raft) HasState() (bool, error) {
	s, err := r.use()
	if err != nil {
		return false, err
	}
	return raft.HasExistingState(s.store, s.store, s.snaps)
}

// Bootstrap makes this node the first voter of a new cluster. It returns ErrHasState if the node already has Raft
// state.
func (r *Raft) Bootstrap() error {
	s, err := r.use()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err = s.await(ctx, func() error {
		self := raft.Server{ID: raft.ServerID(r.cfg.ID), Address: raft.ServerAddress(r.cfg.Address)}
		return s.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{self}}).Error()
	})
	if errors.Is(err, raft.ErrCantBootstrap) {
		return ErrHasState
	}
	if err != nil {
		return fmt.Errorf("make this node the first manager: %w", err)
	}
	return nil
}
