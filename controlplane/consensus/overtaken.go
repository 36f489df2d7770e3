package consensus

import (
	"errors"
	"fmt"
)

// A follower truncates its log where it conflicts with the leader's. That is normal for uncommitted entries. A
// committed entry is truncated only if another manager lost it, for example in a disk rollback, and then formed a
// quorum while the managers with the entry were down. This node has already applied such an entry, so it must rebuild
// its state.

// Beginner is an FSM that can be reset. After an OvertakenError, the log is replayed from the newest valid snapshot or
// from the first entry. Without this interface, Raft stops permanently on this node.
type Beginner interface {
	// Begin empties the state, for the given reason.
	Begin(*OvertakenError)
}

// OvertakenError means that the other managers committed entries that conflict with those applied here.
type OvertakenError struct {
	From, To uint64 // index range of the discarded entries
}

func (e *OvertakenError) Error() string {
	return fmt.Sprintf("this manager discards entries %d to %d of its log, because the other managers committed different ones",
		e.From, e.To)
}

// overtaken is called before the log is truncated. If a truncated entry was applied, it halts the FSM, removes the
// snapshots that contain the entry, and returns an error.
func (s *session) overtaken(from, to uint64) (*OvertakenError, error) {
	e := &OvertakenError{From: from, To: to}
	if !s.r.machine.discardFrom(from, e) {
		return nil, nil
	}
	return e, s.snaps.discardFrom(from)
}

// discardFrom halts the machine if it has applied the entry at from, and reports whether it did.
func (m *machine) discardFrom(from uint64, why *OvertakenError) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.applied < from || m.halted != nil {
		return false
	}
	m.halted = why
	return true
}

// resetFSM resets the FSM after discardFrom. The session must be closed.
func (m *machine) resetFSM() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	why, overtaken := errors.AsType[*OvertakenError](m.halted)
	if !overtaken {
		return nil
	}
	f, ok := m.fsm.(Beginner)
	if !ok {
		return fatal{fmt.Errorf("%w: restart overlayd on this node", why)}
	}
	f.Begin(why)
	m.applied, m.term, m.delivered, m.halted = 0, 0, 0, nil
	return nil
}

// discardFrom moves aside the snapshots at or above index from, and blocks new ones.
func (s *snapshots) discardFrom(from uint64) error {
	s.finishing.Lock()
	defer s.finishing.Unlock()
	s.barred = from
	all, err := s.List()
	if err != nil {
		return err
	}
	for _, m := range all {
		if m.Index < from {
			continue
		}
		if err := s.setAside(m.ID); err != nil {
			return fmt.Errorf("set aside snapshot %s, which holds discarded entries: %w", m.ID, err)
		}
	}
	return nil
}
