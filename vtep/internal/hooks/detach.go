package hooks

import (
	"time"

	"golang.org/x/sync/errgroup"
)

// DetachAll moves all traffic to the slow path, without loss.
func (s *Set) DetachAll() error {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.locals, s.routes = nil, nil
	s.attachUnderlay(time.Now()) // first, so that the transit veths and the GRO device run empty
	var detaching errgroup.Group
	detaching.SetLimit(32) // the kernel's waits overlap
	for n := range s.taps {
		detaching.Go(func() error { return s.pairs.Detach(n) })
	}
	clear(s.taps)
	return detaching.Wait()
}
