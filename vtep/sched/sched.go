package sched

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// niceValue is the nice value of the forwarding threads (setpriority(2)). It gives them nine times the CPU weight of a
// normal thread. Kernel devices forward in interrupt context, but a thread at normal priority would wait behind the
// applications that it serves. Open vSwitch uses the same value (ovs-ctl(8), --ovs-vswitchd-priority).
const niceValue = -10

// PreferProcess prepares the process for PreferThread. The error explains why its threads cannot get a higher priority.
func PreferProcess() error {
	configured, err := tryPriority()
	if err == nil && !configured {
		err = raiseAutogroup()
	}
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w; this needs CAP_SYS_NICE", err)
	}
	return err
}

// tryPriority raises the calling thread's priority and restores it. It reports whether the thread already had a
// non-zero nice value, which then applies to the whole process.
func tryPriority() (configured bool, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before, err := unix.SchedGetAttr(0, 0)
	if err != nil {
		return false, fmt.Errorf("reading a thread's scheduling attributes: %w", err)
	}
	err = PreferThread()
	if err == nil {
		err = SetPatient(false)
	}
	return before.Nice != 0, errors.Join(err, unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), int(before.Nice)))
}

// PreferThread raises the calling thread's priority. It keeps an existing non-zero nice value, with which SetPatient
// still works. It fails without a change if the thread has a non-default scheduling policy.
func PreferThread() error {
	now, err := unix.SchedGetAttr(0, 0)
	switch {
	case err != nil:
		return fmt.Errorf("reading a thread's scheduling attributes: %w", err)
	case now.Policy != unix.SCHED_NORMAL:
		return fmt.Errorf("this process already has another scheduling policy (%d; see chrt(1))", now.Policy)
	case now.Nice != 0:
		return nil
	}
	if err := unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), niceValue); err != nil {
		return fmt.Errorf("giving a thread the nice value %d: %w", niceValue, err)
	}
	return nil
}

// SetPatient switches the calling thread to SCHED_BATCH, or back to SCHED_NORMAL. With SCHED_BATCH it does not preempt
// the running task when a packet wakes it (sched(7)).
func SetPatient(batch bool) error {
	policy := unix.SCHED_NORMAL
	if batch {
		policy = unix.SCHED_BATCH
	}
	var param struct{ priority int32 } // struct sched_param
	// sched_setattr(2) passes the policy in memory. A seccomp filter such as systemd's RestrictRealtime= cannot inspect
	// that, and rejects the call.
	_, _, errno := unix.RawSyscall(unix.SYS_SCHED_SETSCHEDULER, 0, uintptr(policy), uintptr(unsafe.Pointer(&param)))
	if errno != 0 {
		return fmt.Errorf("giving a thread the scheduling policy %d: %w", policy, errno)
	}
	return nil
}

// raiseAutogroup raises the priority of this process's autogroup (sched(7)), because thread nice values count only within
// the group. It keeps an existing nice value. It also skips a session that another process leads, such as a shell,
// because other programs share that group.
func raiseAutogroup() error {
	const file = "/proc/self/autogroup"
	group, err := os.ReadFile(file) // such as "/autogroup-17 nice 0"
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading the scheduling group of this process: %w", err)
	}
	session, err := unix.Getsid(0)
	if err != nil {
		return fmt.Errorf("finding the session of this process: %w", err)
	}
	if session != os.Getpid() || !bytes.HasSuffix(bytes.TrimSpace(group), []byte(" nice 0")) {
		return nil
	}
	if err := os.WriteFile(file, []byte(strconv.Itoa(niceValue)), 0); err != nil {
		return fmt.Errorf("giving the scheduling group of this process the nice value %d: %w", niceValue, err)
	}
	return nil
}

const (
	// paceEvery is the window over which a worker's load is measured.
	paceEvery = time.Millisecond
	// A worker enters SCHED_BATCH at paceMany work units per window, and leaves it below paceFew.
	paceMany, paceFew = 40, 10
	// paceUnit is the number of bytes that count as one work unit, like a frame.
	paceUnit = 2 << 10
)

// Pace decides when a high-priority worker uses SCHED_BATCH. Under high load, preempting the application for each
// packet would prevent batching, and context switches would dominate. Under low load the worker preempts, to keep
// latency low.
type Pace struct {
	start int64 // start of the window
	units int   // work units in the window
	hurry int64 // no SCHED_BATCH before this time
	batch bool
}

// Hurry suppresses SCHED_BATCH until a time on the packet path's clock.
func (p *Pace) Hurry(until int64) { p.hurry = until }

// Note records the work of a round that ended at now, in nanoseconds of the packet path's clock. It reports whether
// Patient has changed.
func (p *Pace) Note(now int64, frames, bytes int) (changed bool) {
	p.units += frames + bytes/paceUnit
	past := now - p.start
	if past < int64(paceEvery) {
		return false
	}
	enough := int64(paceMany)
	if p.batch {
		enough = paceFew
	}
	busy := now >= p.hurry && int64(p.units)*int64(paceEvery) >= enough*past
	changed = busy != p.batch
	p.start, p.units, p.batch = now, 0, busy
	return changed
}

// Patient reports whether the worker should use SCHED_BATCH.
func (p *Pace) Patient() bool { return p.batch }
