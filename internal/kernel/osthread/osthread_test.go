//go:build linux

package osthread

import (
	"errors"
	"syscall"
	"testing"
)

func TestDisposable(t *testing.T) {
	failure := errors.New("of f")
	used := map[int]bool{syscall.Getpid(): true}
	for range 200 {
		var thread int
		if err := Disposable(func() error { thread = syscall.Gettid(); return failure }); err != failure {
			t.Fatalf("the error is %v", err)
		}
		if used[thread] {
			t.Fatalf("thread %d is the main thread, or is used again", thread)
		}
		used[thread] = true
	}
}
