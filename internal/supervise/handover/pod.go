package handover

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// PodVariable names a directory that only the containers of one pod share.
const PodVariable = "OVERLAYD_POD_DIR"

// The containers of a pod.
const Daemon, Agent = "daemon", "agent"

// Deletion names a third phase file. The agent says in it whether the pod may end after SIGTERM.
const Deletion = "deletion"

// failureFile has the error with which the daemon's container last ended.
const failureFile = "failure"

// Phase is what a container does. It is one byte, so that a reader never sees half of a change.
type Phase byte

const (
	Absent  Phase = 0   // the container does not run
	Waiting Phase = 'w' // it has nothing to report yet

	Blocked Phase = 'b' // a daemon without a supervisor runs on the host
	Trial   Phase = 't' // the pod's daemon runs, and the former pod waits for the result
	Serving Phase = 's' // the pod's daemon runs for good
	Standby Phase = 'y' // another pod has taken over

	Prepared Phase = 'p' // the agent has valid settings, and has read the API
	Ready    Phase = 'r' // the agent agrees that the former pod ends

	Needed    Phase = 'n' // the pod is deleted, and has no successor that runs
	Dismissed Phase = 'd' // the pod may end
)

// PhaseFile publishes the phase of this container while it is open. A nil PhaseFile does nothing.
type PhaseFile struct {
	file  *os.File
	phase Phase
}

// CreatePhaseFile returns nil if dir is empty, as it is outside a pod.
func CreatePhaseFile(dir, container string) (*PhaseFile, error) {
	if dir == "" {
		return nil, nil
	}
	file, err := os.Create(filepath.Join(dir, container))
	if err != nil {
		return nil, fmt.Errorf("%w: let %s name an emptyDir volume", err, PodVariable)
	}
	p := &PhaseFile{file: file}
	// The lock ends with the process, so the phase of a killed container does not count.
	err = errors.Join(p.Set(Waiting), unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
	if err != nil {
		p.Close()
		return nil, fmt.Errorf("prepare %s: %w", file.Name(), err)
	}
	return p, nil
}

// Set changes the phase.
func (p *PhaseFile) Set(phase Phase) error {
	if p == nil || p.phase == phase {
		return nil
	}
	_, err := p.file.WriteAt([]byte{byte(phase)}, 0)
	if err != nil {
		return fmt.Errorf("tell the pod's other container the phase of the handover: %w", err)
	}
	p.phase = phase
	return nil
}

// Close makes the phase Absent.
func (p *PhaseFile) Close() {
	if p != nil {
		_ = p.file.Close() // the content no longer matters
	}
}

// ReadPhase returns the phase of a container. One that cannot be read is Absent.
func ReadPhase(dir, container string) Phase {
	file, err := os.Open(filepath.Join(dir, container))
	if err != nil {
		return Absent
	}
	defer file.Close()
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	err = unix.FcntlFlock(file.Fd(), unix.F_OFD_GETLK, &lock)
	if err != nil || lock.Type == unix.F_UNLCK {
		return Absent
	}
	var phase [1]byte
	_, _ = file.Read(phase[:]) // a failure leaves Absent
	return Phase(phase[0])
}

// recordFailure leaves an error for the next start of the daemon's container. It does nothing outside a pod.
func recordFailure(dir string, cause error) error {
	if dir == "" {
		return nil
	}
	err := os.WriteFile(filepath.Join(dir, failureFile), []byte(cause.Error()), 0o600)
	if err != nil {
		return fmt.Errorf("record the failure for the next start: %w", err)
	}
	return nil
}

// takeFailure returns and removes what recordFailure has left.
func takeFailure(dir string) (cause string, failed bool) {
	if dir == "" {
		return "", false
	}
	path := filepath.Join(dir, failureFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return "", false
	}
	_ = os.Remove(path) // a file that stays only delays one more start
	return string(text), true
}
