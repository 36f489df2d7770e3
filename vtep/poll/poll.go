package poll

import (
	"errors"
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxReady is how many descriptors one Wait reports; the others are reported by the next.
const maxReady = 64

// bulkBusy is the busy-poll time during bulk traffic. It equals the gap between superframes at 10 Gbit/s, and twice the
// wake-up latency of an idle core in a virtual machine.
const bulkBusy = 50 * time.Microsecond

// Set is a set of file descriptors to wait for.
type Set struct {
	epoll  int
	wake   int // eventfd
	busy   time.Duration
	quick  bool // the last wait was short enough for busy polling
	sparse bool // a brief wait timed out, and all waits since were long
	events [maxReady]unix.EpollEvent
	ready  [maxReady]int
}

// NewSet creates an empty set, which uses two file descriptors. busy is how long Wait polls before it sleeps; 0 = poll
// only during bulk traffic.
func NewSet(busy time.Duration) (*Set, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("making an epoll instance: %w", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("making an eventfd: %w", err), unix.Close(epoll))
	}
	s := &Set{epoll: epoll, wake: wake, busy: busy}
	if err := s.Add(wake); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Add puts the descriptor fd, which must be in non-blocking mode, into the set.
func (s *Set) Add(fd int) error {
	e := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}
	if err := unix.EpollCtl(s.epoll, unix.EPOLL_CTL_ADD, fd, &e); err != nil {
		return fmt.Errorf("adding descriptor %d to epoll: %w", fd, err)
	}
	return nil
}

// Remove takes fd out of the set.
func (s *Set) Remove(fd int) error {
	if err := unix.EpollCtl(s.epoll, unix.EPOLL_CTL_DEL, fd, nil); err != nil {
		return fmt.Errorf("removing descriptor %d from epoll: %w", fd, err)
	}
	return nil
}

// Wait blocks until a descriptor is readable or has an error, or until Wake. It returns the ready descriptors
// (level-triggered) and whether it was woken. The slice is valid until the next Wait. Set bulk if the last round was
// large, so that more data is likely to follow at once.
func (s *Set) Wait(bulk bool) (ready []int, woken bool, err error) {
	busy := s.busy
	if bulk {
		busy = max(busy, bulkBusy)
	}
	n, errno := s.busyPoll(busy)
	if n == 0 && errno == 0 && (busy > 0 || !s.sparse) {
		n, errno = s.waitBriefly(busy)
		s.sparse = n == 0 && errno == 0
	}
	if n == 0 || errno == unix.EINTR {
		start := time.Now()
		for n == 0 || errno == unix.EINTR {
			n, err = unix.EpollWait(s.epoll, s.events[:], -1)
			errno, _ = err.(unix.Errno)
		}
		s.sparse = s.sparse && time.Since(start) > time.Millisecond
	}
	return s.result(n, errno)
}

// WaitFor is Wait for a caller that has other work. It blocks for at most limit, which is from 0 to a few milliseconds.
func (s *Set) WaitFor(limit time.Duration) (ready []int, woken bool, err error) {
	if limit > 0 { // epoll_pwait counts in milliseconds, and epoll_pwait2 needs Linux 5.11
		fd, timeout := unix.PollFd{Fd: int32(s.epoll), Events: unix.POLLIN}, unix.NsecToTimespec(int64(limit))
		// epollWait reports the errors that matter.
		_, _, _ = unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&fd)), 1, uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
	}
	n, errno := s.epollWait(0)
	if errno == unix.EINTR {
		n, errno = 0, 0
	}
	return s.result(n, errno)
}

// result interprets the return values of epoll_wait.
func (s *Set) result(n int, errno unix.Errno) (ready []int, woken bool, err error) {
	if errno != 0 {
		return nil, false, fmt.Errorf("waiting for descriptors: %w", errno)
	}
	ready = s.ready[:0]
	for i := range n {
		if fd := int(s.events[i].Fd); fd != s.wake {
			ready = append(ready, fd)
			continue
		}
		woken = true
		var count [8]byte
		// The read fails only if the eventfd is already clear.
		_, _ = unix.Read(s.wake, count[:])
	}
	return ready, woken, nil
}

// busyPoll polls for up to busy, because waking an idle core takes longer than forwarding a frame. It polls only if the
// last wait was shorter than busy, and yields the CPU between polls.
func (s *Set) busyPoll(busy time.Duration) (n int, errno unix.Errno) {
	if !s.quick || busy == 0 {
		return 0, 0
	}
	for start := time.Now(); s.quick; s.quick = time.Since(start) < busy {
		n, errno = s.epollWait(0)
		if n != 0 || errno != 0 {
			return n, errno
		}
		_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) // it cannot fail
	}
	return 0, 0
}

// waitBriefly waits up to a millisecond, which is nearly always enough under load. It uses a raw system call. Otherwise the
// runtime's sysmon would find the worker blocked every few milliseconds, take its P, and keep waking every 20
// microseconds. The worker can still be preempted, because the signal interrupts the wait.
func (s *Set) waitBriefly(busy time.Duration) (int, unix.Errno) {
	if busy == 0 {
		return s.epollWait(1)
	}
	start := time.Now()
	n, errno := s.epollWait(1)
	s.quick = n > 0 && time.Since(start) < busy
	return n, errno
}

// epollWait waits up to limit, in milliseconds.
func (s *Set) epollWait(limit uintptr) (int, unix.Errno) {
	n, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(s.epoll), uintptr(unsafe.Pointer(&s.events[0])), maxReady, limit, 0, 0)
	return int(n), errno
}

// Wake interrupts the current Wait, or else the next one.
func (s *Set) Wake() {
	one := [8]byte{1, 0, 0, 0, 0, 0, 0, 1} // not 0 in either byte order
	// It can only fail when the counter is about to overflow, and then it is readable already.
	_, _ = unix.Write(s.wake, one[:])
}

// Close frees the set. The descriptors in it stay open. No Wait or Wake may be under way.
func (s *Set) Close() error { return errors.Join(unix.Close(s.wake), unix.Close(s.epoll)) }
