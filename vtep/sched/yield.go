package sched

import (
	"time"

	"golang.org/x/sys/unix"
)

const (
	// yieldEvery is the number of datagrams between yields. A socket's default buffer holds 256 small ones.
	yieldEvery = 16
	// yieldLimit caps the time yielded per batch, and so the delay that busy programs can add to other packets.
	yieldLimit = 6 * time.Millisecond
)

// Yielder yields the CPU to the receiving applications while a worker delivers a batch of UDP trains. The worker is
// much faster than most readers and would overflow their socket buffers. A yield returns at once if no other task is
// runnable.
type Yielder struct {
	datagrams int           // since the last yield
	waited    time.Duration // in all yields
}

// Delivered records the datagrams of one train, and may yield the CPU.
func (y *Yielder) Delivered(datagrams int) { y.delivered(datagrams, yield) }

func (y *Yielder) delivered(datagrams int, yield func() time.Duration) {
	for y.datagrams += datagrams; y.datagrams >= yieldEvery && y.waited < yieldLimit; y.datagrams -= yieldEvery {
		y.waited += yield()
	}
}

func yield() time.Duration {
	began := time.Now()
	_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0) // it cannot fail
	return time.Since(began)
}
