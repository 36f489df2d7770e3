//go:build linux

package osthread

import (
	"runtime"
	"syscall"
)

// Disposable calls f on a thread that ends afterwards. That is never the main thread: it cannot end, and /proc/PID shows its
// namespaces as those of the process.
func Disposable(f func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if syscall.Gettid() == syscall.Getpid() {
			defer runtime.UnlockOSThread()
			result <- Disposable(f) // gets another thread while this one is locked
			return
		}
		result <- f()
	}()
	return <-result
}
