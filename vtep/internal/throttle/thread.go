package throttle

import (
	"fmt"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// osThread is the calling thread. It uses raw system calls, because they are short: see package poll.
type osThread struct{ usage unix.Rusage }

// LockThread locks the calling goroutine to its thread, which exits with it, and returns the thread.
func LockThread() (Thread, error) {
	runtime.LockOSThread()
	// The default slack of 50 us would double a doze.
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Microsecond), 0, 0, 0); err != nil {
		runtime.UnlockOSThread()
		return nil, fmt.Errorf("setting the timer slack of a thread: %w", err)
	}
	return new(osThread), nil
}

func (t *osThread) Preemptions() int64 {
	_ = unix.Getrusage(unix.RUSAGE_THREAD, &t.usage) // after a failure the count stands still, and nothing is throttled
	return int64(t.usage.Nivcsw)
}

func (*osThread) Sleep(d time.Duration) {
	length := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&length)), 0, 0) // a signal may end it early
}
