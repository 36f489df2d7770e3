package sidecar

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/internal/kernel/nsfile"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// Docker before 28 creates the namespace after its last call to the driver, some 100 ms before the container's program
	// starts. So a new sidecar polls for it, every pollEvery for pollTime.
	pollEvery, pollTime = 4 * time.Millisecond, time.Minute
	// checkEvery is how often a sidecar repairs its work, and checks that its container still exists.
	checkEvery = 5 * time.Second
)

// Key identifies a sidecar.
type Key struct {
	Path   string // of the network namespace, as link.OpenNamespace takes it
	Cookie uint64 // ID of the namespace, because a path may be reused; 0 = any
	Name   string // tells the sidecars of one namespace apart
}

// Worker does the work in one namespace. Only its sidecar's goroutine calls it.
type Worker[T any] interface {
	// Apply is idempotent.
	Apply(T) error
	// Close releases the namespace. With remove it also undoes Apply.
	Close(remove bool)
}

// Set runs the sidecars of one kind. Set the exported fields before the first call.
type Set[T comparable] struct {
	// Open is called on a thread in the namespace, which stays open until the Worker is closed.
	Open func(Key, *link.Namespace) (Worker[T], error)
	// Report gets the result of each attempt, and nil when a sidecar ends.
	Report func(Key, error)

	mu      sync.Mutex
	all     map[Key]*sidecar[T]
	closed  bool
	running sync.WaitGroup
}

// sidecar has the fields that Set.mu guards.
type sidecar[T any] struct {
	wake      loop.Signal
	want      T
	unwanted  bool
	attempted bool // want has been tried
}

// Update starts, updates and ends sidecars. It does not wait for them.
func (s *Set[T]) Update(want map[Key]T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, c := range s.all {
		if v, ok := want[key]; v != c.want || ok == c.unwanted {
			c.want, c.unwanted, c.attempted = v, !ok, false
			c.wake.Notify()
		}
	}
	for key, v := range want {
		s.start(key, v, false)
	}
}

// Prune removes what an earlier process has left under a key, unless the last Update has that key. It does not wait.
func (s *Set[T]) Prune(key Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var nothing T
	s.start(key, nothing, true)
}

// start runs a sidecar unless the key has one. s.mu is held.
func (s *Set[T]) start(key Key, want T, unwanted bool) {
	if s.all[key] != nil || s.closed {
		return
	}
	if s.all == nil {
		s.all = map[Key]*sidecar[T]{}
	}
	c := &sidecar[T]{wake: loop.NewSignal(), want: want, unwanted: unwanted}
	s.all[key] = c
	s.running.Go(func() { s.run(key, c) })
}

// Wait returns when the sidecars at a path have tried the last Update, or when ctx ends. "" = at all paths.
func (s *Set[T]) Wait(ctx context.Context, path string) {
	loop.Until(ctx, time.Millisecond, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		for key, c := range s.all {
			if (path == "" || key.Path == path) && !c.attempted && !s.closed {
				return false
			}
		}
		return true
	})
}

// Close ends all sidecars, and leaves their work in place for the next process.
func (s *Set[T]) Close() {
	s.mu.Lock()
	s.closed = true
	for _, c := range s.all {
		c.wake.Notify()
	}
	s.mu.Unlock()
	s.running.Wait()
}

func (s *Set[T]) run(key Key, c *sidecar[T]) {
	var here visit[T]
	pollUntil := time.Now().Add(pollTime)
	for {
		s.mu.Lock()
		want, unwanted, closed := c.want, c.unwanted, s.closed
		s.mu.Unlock()
		var err error
		if unwanted && here.file == nil {
			_ = here.enter(key, s.Open) // the previous process may have left its work there
		}
		if unwanted || closed {
			here.leave(unwanted)
		} else {
			err = here.enter(key, s.Open)
			if here.worker != nil {
				err = here.worker.Apply(want)
			}
		}
		s.Report(key, err)

		s.mu.Lock()
		c.attempted = c.want == want
		over := closed || unwanted && c.unwanted // it may be wanted again by now
		if over {
			delete(s.all, key)
		}
		s.mu.Unlock()
		if over {
			return
		}
		pause := loop.UntilWhole(time.Now(), checkEvery)
		if here.file == nil && key.Cookie == 0 && time.Now().Before(pollUntil) {
			pause = pollEvery
		}
		loop.Wait(context.Background(), c.wake, pause)
	}
}

// visit is an open namespace with its Worker. Both keep the namespace alive.
type visit[T any] struct {
	file   os.FileInfo // of the path when it was last opened
	ns     *link.Namespace
	worker Worker[T] // nil = nothing is open
}

// enter opens the namespace at the key's path. It returns nil if there is none, or if it belongs to another container.
func (v *visit[T]) enter(key Key, open func(Key, *link.Namespace) (Worker[T], error)) error {
	path := key.Path
	if !strings.Contains(path, "/") {
		path = filepath.Join("/run/netns", path)
	}
	file, _ := os.Stat(nsfile.Resolve(path)) // nil if it is gone
	if v.worker != nil && os.SameFile(file, v.file) {
		return nil
	}
	v.leave(false)
	ns, err := link.OpenNamespace(key.Path)
	if err != nil {
		return nil // the agent reports containers that it cannot reach
	}
	v.file, _ = os.Stat(nsfile.Resolve(path)) // again, because Docker mounts the namespace over an empty file
	if key.Cookie == 0 || ns.ID() == key.Cookie {
		err = ns.Do(func() (err error) { v.worker, err = open(key, ns); return err })
	}
	v.ns = ns
	if v.worker == nil {
		return errors.Join(err, ns.Close())
	}
	return nil
}

func (v *visit[T]) leave(remove bool) {
	if v.worker != nil {
		v.worker.Close(remove)
		v.worker, _ = nil, v.ns.Close() // nothing is pending
	}
}
