package testbed

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
)

const (
	termTimeout = 5 * time.Second // from SIGTERM to SIGKILL
	killTimeout = 5 * time.Second // from SIGKILL to giving up
)

// process identifies a process by PID and start time, because PIDs are recycled.
type process struct {
	Host  string `json:"host"`
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // in clock ticks since the boot, field 22 of /proc/PID/stat
}

// startOf returns a process's start time, or false if it does not exist or is a zombie.
func startOf(pid int) (uint64, bool) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, false
	}
	// The second field is the command in parentheses, which may itself have spaces and parentheses.
	_, rest, ok := bytes.Cut(text[bytes.LastIndexByte(text, ')')+1:], []byte(" "))
	fields := strings.Fields(string(rest))
	if !ok || len(fields) < 20 || fields[0] == "Z" || fields[0] == "X" {
		return 0, false
	}
	start, err := strconv.ParseUint(fields[19], 10, 64)
	return start, err == nil
}

func (p process) alive() bool {
	start, ok := startOf(p.PID)
	return ok && start == p.Start
}

// open returns a pidfd, or -1 if the process has exited. It checks the start time after opening the pidfd, which rules
// out PID reuse.
func (p process) open() int {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return -1
	}
	if !p.alive() {
		unix.Close(fd)
		return -1
	}
	return fd
}

// stop sends the signals to each process, and SIGKILL to those that do not exit in time.
func stop(processes []process, signals ...unix.Signal) error {
	var fds []int
	for _, p := range processes {
		if fd := p.open(); fd >= 0 {
			fds = append(fds, fd)
			defer unix.Close(fd)
		}
	}
	for _, fd := range fds {
		for _, sig := range signals {
			_ = unix.PidfdSendSignal(fd, sig, nil, 0) // ESRCH: it has ended by itself
		}
	}
	fds = awaitEnd(fds, termTimeout)
	for _, fd := range fds {
		_ = unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0)
	}
	fds = awaitEnd(fds, killTimeout)
	if len(fds) > 0 {
		return fmt.Errorf("%d processes did not exit after SIGKILL: look for state D in ps", len(fds))
	}
	return nil
}

// awaitEnd waits until the processes have ended and returns those that have not.
func awaitEnd(pidfds []int, timeout time.Duration) []int {
	deadline := time.Now().Add(timeout)
	for len(pidfds) > 0 {
		left := time.Until(deadline)
		if left <= 0 {
			return pidfds
		}
		poll := []unix.PollFd{{Fd: int32(pidfds[0]), Events: unix.POLLIN}} // readable when the process has ended
		n, err := unix.Poll(poll, int(left.Milliseconds())+1)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return pidfds
		case n > 0:
			pidfds = pidfds[1:]
		}
	}
	return nil
}

// inside lists the processes in the given namespaces, except the caller.
func inside(inodes []uint64) (out []process) {
	for f := range nsfile.OfProcesses() {
		if f.PID == os.Getpid() || !slices.Contains(inodes, f.Inode) {
			continue
		}
		if start, ok := startOf(f.PID); ok {
			out = append(out, process{PID: f.PID, Start: start})
		}
	}
	return out
}
