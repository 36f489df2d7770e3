package consensus

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/hashicorp/raft"
)

var (
	// ErrUnknownOutcome means that a proposal may have been applied, or may still be. Retry only idempotent commands.
	ErrUnknownOutcome = errors.New("the managers may or may not have agreed: the proposal may still take effect")
	// ErrStopped is returned by calls after Stop.
	ErrStopped = errors.New("Raft was stopped on this node")
	// ErrHasState is returned by Bootstrap on a node that already has Raft state.
	ErrHasState = errors.New("this node has a Raft log already: " +
		"it can only be made the first manager of a new cluster with an empty directory")
	// ErrLocked means that another process is using the directory.
	ErrLocked = errors.New("another overlayd holds this directory, see `lslocks`: stop it, or choose another --data-dir")
)

// NotLeaderError is returned by leader-only calls on other nodes. Nothing was changed.
type NotLeaderError struct {
	LeaderID      string // "" if none is known, as during an election
	LeaderAddress string // host:port
}

func (e *NotLeaderError) Error() string {
	if e.LeaderID == "" {
		return "this manager is not the leader and knows none: try again in a few seconds; " +
			"if that does not help, most managers are down or unreachable"
	}
	return fmt.Sprintf("this manager is not the leader: ask %s at %s", e.LeaderID, e.LeaderAddress)
}

// DamagedError reports corrupt data on disk.
type DamagedError struct {
	Path string // the corrupt file
	What string // description of the corruption
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("%s is damaged: %s; nothing was changed. While other managers work, remove this one there (`overlayctl node rm`), "+
		"empty the directory and join again; if none is left, `overlayctl cluster recover` keeps what can be read, and "+
		"`overlayctl restore` puts a backup into a new cluster", e.Path, e.What)
}

func damaged(path, format string, args ...any) error {
	return &DamagedError{Path: path, What: fmt.Sprintf(format, args...)}
}

// fatal marks an error after which this process must not open another session.
type fatal struct{ error }

func (f fatal) Unwrap() error { return f.error }

// isFatal reports whether reopening the session would be useless or unsafe.
func isFatal(err error) bool {
	_, damage := errors.AsType[*DamagedError](err)
	_, marked := errors.AsType[fatal](err)
	return damage || marked
}

// isDiskFull reports whether freeing disk space is likely to fix an error.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// outcome converts the error of a hashicorp/raft future to this package's errors.
func (r *Raft) outcome(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return r.notLeader()
	case errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return &NotLeaderError{} // the next leader is not known yet
	case errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrRaftShutdown), errors.Is(err, raft.ErrAbortedByRestore):
		return fmt.Errorf("%w (%w)", ErrUnknownOutcome, err)
	}
	return err
}

func (r *Raft) notLeader() error {
	id, address := r.Leader()
	if id == r.cfg.ID {
		id, address = "", "" // it is just losing or winning an election
	}
	return &NotLeaderError{LeaderID: id, LeaderAddress: address}
}
