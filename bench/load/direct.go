package load

import (
	"runtime"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Round trips make their system calls past the Go scheduler. Its monitor takes an ordinary call of more than 20 us for a blocked
// one, and from then on wakes every 20 us to hand the processor to another thread. The wake-ups delay the ends of a round trip, which
// then seems slower than it is with sockperf.

// transfer is read(2) or write(2).
type transfer func(fd int, b []byte) (int, error)

// directRead and directWrite need a socket with a timeout, a buffer that is not empty, and a caller that has called addProcessor.
func directRead(fd int, b []byte) (int, error)  { return direct(unix.SYS_READ, fd, b) }
func directWrite(fd int, b []byte) (int, error) { return direct(unix.SYS_WRITE, fd, b) }

func direct(call uintptr, fd int, b []byte) (int, error) {
	n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// directSleep sleeps for d or until a signal comes. Go's timers would round d up to a millisecond. The caller has called addProcessor.
func directSleep(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&t)), 0, 0)
}

var processors sync.Mutex

// addProcessor raises GOMAXPROCS by one until release is called. A goroutine keeps its processor while it sleeps in a direct
// call, so the other end of a round trip, or a bulk flow, would otherwise wait for it.
func addProcessor() (release func()) {
	add := func(n int) {
		processors.Lock()
		defer processors.Unlock()
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + n)
	}
	add(1)
	return func() { add(-1) }
}
