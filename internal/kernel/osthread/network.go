//go:build linux

package osthread

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// NetworkPath is the file of the network namespace that the calling thread is in.
const NetworkPath = "/proc/thread-self/ns/net"

// EnterNetwork moves the calling thread, which must be locked, to the network namespace of a descriptor.
func EnterNetwork(fd int) error { return unix.Setns(fd, unix.CLONE_NEWNET) }

// NewNetwork moves the calling thread, which must be locked, to a new network namespace. The namespace ends when the thread leaves it,
// unless something else refers to it.
func NewNetwork() error { return unix.Unshare(unix.CLONE_NEWNET) }

// OpenNewNetwork is NewNetwork, and returns a descriptor that keeps the namespace alive. It returns -1 with an error.
func OpenNewNetwork() (fd int, err error) {
	if err := NewNetwork(); err != nil {
		return -1, err
	}
	return openNetwork()
}

func openNetwork() (fd int, err error) {
	return unix.Open(NetworkPath, unix.O_RDONLY|unix.O_CLOEXEC, 0)
}

// Reusable calls f on a separate thread, whose network namespace f may change. That is never the main thread. The thread is reused
// only if it is back in its old namespace.
func Reusable(f func() error) error {
	return Disposable(func() error {
		defer runtime.UnlockOSThread() // locks nest, so this leaves only the one that Restoring may keep
		return Restoring(f)
	})
}

// Restoring locks the goroutine to its thread, calls f, and returns the thread to its network namespace. A thread that cannot return
// stays locked, so the goroutine should end afterwards.
func Restoring(f func() error) error {
	runtime.LockOSThread()
	home, err := openNetwork()
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("remember the network namespace of this thread: %w", err)
	}
	defer unix.Close(home)
	defer func() {
		if EnterNetwork(home) == nil {
			runtime.UnlockOSThread()
		}
	}()
	return f()
}
