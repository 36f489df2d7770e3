package catalog

import (
	"maps"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Docker tells a driver no names. So a container gets its endpoint first, and its names only after it has begun to run.

const (
	// startTime is how long after its last change an endpoint without names counts as a starting container. Some never get any.
	startTime = 5 * time.Second
	// mostStarting limits the endpoints that are remembered for a network.
	mostStarting = 256
)

// starting has the endpoints that may be about to get their names. The zero value is ready for use.
type starting struct {
	mu    sync.Mutex
	since map[string]map[string]time.Time // by the IDs of the network and of the endpoint
}

// LacksNames reports whether an endpoint is that of a container without any name. e may be nil.
func LacksNames(e *statev1.Endpoint) bool {
	ofContainer := e != nil && e.Service == nil && !e.Host && !e.Spare
	return ofContainer && e.Name == "" && len(e.Aliases) == 0 && e.Container == nil
}

func (s *starting) apply(x Change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.From != nil {
		delete(s.since[x.From.Network], x.From.Id)
		if len(s.since[x.From.Network]) == 0 {
			delete(s.since, x.From.Network)
		}
	}
	if !LacksNames(x.To) {
		return
	}
	if s.since == nil {
		s.since = map[string]map[string]time.Time{}
	}
	endpoints := s.since[x.To.Network]
	if endpoints == nil {
		endpoints = map[string]time.Time{}
		s.since[x.To.Network] = endpoints
	}
	if len(endpoints) == mostStarting {
		clear(endpoints) // the newest entry alone keeps the network starting
	}
	endpoints[x.To.Id] = time.Now()
}

// Starting reports whether a container on a network may be running already, although its names are not known yet.
func (c *Catalog) Starting(network string) bool {
	s := &c.starting
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.since[network], func(_ string, since time.Time) bool { return time.Since(since) > startTime })
	return len(s.since[network]) > 0
}
