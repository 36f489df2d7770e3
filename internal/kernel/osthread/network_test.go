//go:build linux

package osthread_test

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// /proc/self and /proc/net show the namespace of the main thread, so that thread must never enter another.
func TestMainThreadStaysHome(t *testing.T) {
	var g errgroup.Group
	g.SetLimit(32)
	for range 2000 {
		g.Go(func() error {
			return osthread.Reusable(func() error {
				if unix.Gettid() == unix.Getpid() {
					return errors.New("called on the main thread")
				}
				return nil
			})
		})
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
}

func currentNetwork(t *testing.T) string {
	name, err := os.Readlink(osthread.NetworkPath)
	if err != nil {
		t.Error(err)
	}
	return name
}

func TestCreateEnterAndReturn(t *testing.T) {
	linktest.Enter(t)
	home := currentNetwork(t)
	var fd int
	var created, entered string
	linktest.Must(t, osthread.Restoring(func() (err error) {
		fd, err = osthread.OpenNewNetwork()
		created = currentNetwork(t)
		return err
	}))
	defer unix.Close(fd)
	if now := currentNetwork(t); created == home || now != home {
		t.Errorf("the thread went from %s to %s, and then to %s", home, created, now)
	}
	linktest.Must(t, osthread.Reusable(func() error {
		err := osthread.EnterNetwork(fd)
		entered = currentNetwork(t)
		return err
	}))
	if entered != created {
		t.Errorf("the thread entered %s, want %s", entered, created)
	}
}

func TestReusableKeepsThreads(t *testing.T) {
	linktest.Root(t)
	const calls = 1000
	used := map[int]bool{}
	for range calls {
		linktest.Must(t, osthread.Reusable(func() error { used[unix.Gettid()] = true; return nil }))
	}
	if len(used) == calls {
		t.Error("each call had a new thread")
	}
}
