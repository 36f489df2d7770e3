package consensus

import (
	"fmt"
	"io"
	"runtime/debug"
	"sync"

	"github.com/hashicorp/raft"
)

// machine adapts the FSM to hashicorp/raft and outlives sessions. A reopened session restores a snapshot and replays
// the log. The machine tracks its applied index and skips the entries that the FSM already has.
type machine struct {
	fsm FSM

	mu        sync.Mutex
	applied   uint64 // index of the last command in the FSM, or of the snapshot that was restored
	term      uint64 // term of that entry
	delivered uint64 // index of the last entry that this session delivered, including skipped ones
	opening   bool   // a session is opening, and its snapshot may be older than the FSM
	halted    error  // why the machine stopped applying entries
	refused   error  // error of the last Restore, if any

	onHalt    func(error)
	onServers func() // called when a configuration change is committed
	// replacing is set while the leader restores a backup. It receives the snapshot ID and any restore error, because
	// hashicorp/raft would panic on that error.
	replacing func(id string, err error)
}

var (
	_ raft.FSM                = (*machine)(nil)
	_ raft.ConfigurationStore = (*machine)(nil)
)

// guardFSM converts an FSM panic to an error. The panic would otherwise crash all managers at once, and again on every
// restart.
func guardFSM(what string, f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s: it panicked, which is a bug: %v\n%s", what, p, debug.Stack())
		}
	}()
	return f()
}

// begin is called before a session is opened.
func (m *machine) begin() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delivered, m.refused, m.opening = 0, nil, true
}

// opened is called once a session is open. Later snapshots come from the leader and are authoritative.
func (m *machine) opened() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.opening = false
}

// Apply implements raft.FSM.
func (m *machine) Apply(l *raft.Log) any {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	m.delivered = l.Index
	if l.Index <= m.applied {
		return nil // a replayed entry has no waiting proposer
	}
	var result any
	err := guardFSM(fmt.Sprintf("apply entry %d", l.Index), func() error {
		result = m.fsm.Apply(l.Index, l.Data)
		if err, bad := result.(error); bad {
			return fmt.Errorf("apply entry %d: %w", l.Index, err)
		}
		return nil
	})
	if err != nil {
		m.halt(err)
		return err
	}
	m.applied, m.term = l.Index, l.Term
	return result
}

// halt is called with mu held.
func (m *machine) halt(err error) {
	m.halted = err
	if m.onHalt != nil {
		m.onHalt(fatal{err})
	}
}

// StoreConfiguration implements raft.ConfigurationStore. Without it, hashicorp/raft takes no snapshot while the last
// entry is a configuration change.
func (m *machine) StoreConfiguration(uint64, raft.Configuration) {
	m.onServers()
}

// Snapshot implements raft.FSM.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.halted != nil:
		return nil, fmt.Errorf("the state ends before an entry that could not be applied: %w", m.halted)
	case m.delivered < m.applied:
		// The snapshot's index would be older than its contents.
		return nil, fmt.Errorf("the log is still being replayed, at %d of %d", m.delivered, m.applied)
	}
	s, err := m.fsm.Snapshot()
	if err != nil {
		return nil, err
	}
	return frozen{s}, nil
}

// freeze returns a snapshot of the current state with its index and term.
func (m *machine) freeze() (s Snapshot, index, term uint64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return nil, 0, 0, m.halted
	}
	s, err = m.fsm.Snapshot()
	return s, m.applied, m.term, err
}

func (m *machine) position() (index, term uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.applied, m.term
}

// Restore implements raft.FSM.
func (m *machine) Restore(r io.ReadCloser) error {
	s := snapshotIn(r)
	if s == nil {
		return fmt.Errorf("restore a snapshot: it was not opened by this package")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	if !m.opening || s.index > m.applied || s.index == m.applied && s.term != m.term {
		err := guardFSM("restore the snapshot "+s.id, func() error { return m.fsm.Restore(r) })
		if err != nil && m.replacing != nil {
			m.halted = fmt.Errorf("restore a backup: the FSM refused it: %w", err)
			m.replacing(s.id, m.halted)
			return nil // hashicorp/raft would panic
		}
		if err != nil {
			m.refused = fmt.Errorf("restore the snapshot %s: %w", s.id, err)
			return m.refused
		}
		m.applied, m.term = s.index, s.term
	}
	m.delivered = s.index
	return nil
}

// replace sets or clears the handler for a backup that the FSM rejects.
func (m *machine) replace(f func(id string, err error)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.replacing = f
}

// refusal returns the FSM's error for the last snapshot, if any.
func (m *machine) refusal() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refused
}

// frozen adapts a Snapshot to raft.FSMSnapshot.
type frozen struct{ Snapshot }

// Persist implements raft.FSMSnapshot. The sink is closed or cancelled by the caller.
func (f frozen) Persist(sink raft.SnapshotSink) error {
	return guardFSM("write a snapshot", func() error {
		_, err := f.WriteTo(sink)
		return err
	})
}

// Release implements raft.FSMSnapshot.
func (f frozen) Release() { release(f.Snapshot) }

func release(s Snapshot) {
	if s, ok := s.(interface{ Release() }); ok {
		s.Release()
	}
}

// snapshotIn unwraps hashicorp/raft's reader wrappers to find the snapshot.
func snapshotIn(r io.ReadCloser) *openSnapshot {
	for {
		switch v := r.(type) {
		case *openSnapshot:
			return v
		case raft.ReadCloserWrapper:
			r = v.WrappedReadCloser()
		default:
			return nil
		}
	}
}
