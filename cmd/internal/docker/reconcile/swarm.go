package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// A Swarm gives a task 2 s between its decision to stop it and the stop signal, and sends no event for that. So the tasks of a
	// service are polled while it is being updated, and for watchTime after any other change.
	pollEvery, watchTime = 250 * time.Millisecond, handoverTime + time.Second
	// mostPolled is how many services a poll names. The engine looks each one up, so the full list is better for more.
	mostPolled = 8
	// The pause between two full lists is restFactor times what the first took, and at most longestRest.
	restFactor, longestRest = 3, 5 * time.Second
)

// swarmReader reads a Swarm's lists. It reads all of them after a change, and the tasks of changing services in between.
type swarmReader struct {
	engine dockerapi.Client
	dirty  atomic.Bool // the Swarm or the cluster has changed since the last full lists

	mu      sync.Mutex
	watched map[string]time.Time // since when, by the ID of the service; "" = all

	// Only the Swarm's scope uses these.
	services []dockerapi.Service // of the last list
	rested   time.Time           // the earliest time for the next full lists
	history  history
	doubts   doubts
}

// watch polls the tasks of a service for a while. "" = all services.
func (r *swarmReader) watch(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.watched, func(_ string, since time.Time) bool { return time.Since(since) > watchTime })
	r.watched[id] = time.Now()
}

// changing returns the IDs of the services to poll.
func (r *swarmReader) changing() (ids []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.services {
		if s.Updating() || min(time.Since(r.watched[s.ID]), time.Since(r.watched[""])) < watchTime {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// list adds all lists to w, which has the cluster's state. After errNoEngine w is not usable. After another error, it has the
// lists that were read.
func (r *swarmReader) list(ctx context.Context, w *swarmState, balanced bool) (err error) {
	defer func() { r.rested = time.Now().Add(min(max(pollEvery, restFactor*time.Since(w.now)), longestRest)) }()
	r.services, w.doubts, r.doubts = nil, r.doubts, nil // a failed list confirms nothing
	isServiceOrTask := func(e *statev1.Endpoint) bool { return e.Service != nil || e.Container.GetTask() != "" }
	if balanced || slices.ContainsFunc(w.endpoints, isServiceOrTask) {
		err = r.engine.Get(ctx, "/services", &w.services)
		if err != nil {
			w.services = nil
		} else {
			w.tasks, err = r.engine.Tasks(ctx)
			w.allTasks = err == nil
		}
	}
	if err := r.engine.Get(ctx, "/networks", &w.networks); err != nil {
		return errNoEngine
	}
	w.migration = readMigration(ctx, r.engine)
	if !r.confirmSwarm(ctx, w.id) || !r.networksComplete(ctx, w) {
		return errNoEngine
	}
	r.services, r.history = w.services, r.history.next(w)
	w.history = r.history
	if err != nil {
		return fmt.Errorf("the engine does not list the services and tasks of its Swarm: %w: see the log of dockerd", err)
	}
	return nil
}

// confirmSwarm reports whether a leader has given the lists, and the engine is still in the same Swarm.
func (r *swarmReader) confirmSwarm(ctx context.Context, id string) bool {
	if !r.engine.HasLeader(ctx) {
		return false
	}
	var now struct{ ID string }
	err := r.engine.Get(ctx, "/swarm", &now)
	return err == nil && now.ID == id
}

// networksComplete reports whether the list has all of overlayd's networks that services use. An engine that cannot read the Swarm's
// networks lists only its own, and reports no error.
func (r *swarmReader) networksComplete(ctx context.Context, w *swarmState) bool {
	known := map[string]bool{}
	for _, n := range w.networks {
		known[n.ID] = true
	}
	for _, s := range w.services {
		for _, at := range s.Networks() {
			if !known[at.Target] && !r.lacks(ctx, at.Target) {
				return false
			}
			known[at.Target] = true
		}
	}
	return true
}

// lacks confirms that an ID is not that of a network with our drivers. Even a full list omits predefined networks, such as host.
func (r *swarmReader) lacks(ctx context.Context, id string) bool {
	var n dockerapi.Network
	err := r.engine.Get(ctx, "/networks/"+url.PathEscape(id), &n)
	if err == nil {
		return n.Driver != dockerapi.StackDriver && n.Driver != dockerapi.NetDriver
	}
	// "Not found" counts only while the engine can read its Swarm.
	return dockerapi.IsNotFound(err) && r.engine.Get(ctx, "/swarm", nil) == nil
}

// poll adds the tasks of some services to w.
func (r *swarmReader) poll(ctx context.Context, w *swarmState, services []string) (err error) {
	w.tasks, err = r.engine.Tasks(ctx, services...)
	if err != nil {
		return errNoEngine
	}
	r.history = r.history.next(w)
	w.history = r.history
	return nil
}

// history is what earlier lists have said about the tasks that have endpoints, by their IDs.
type history map[string]struct {
	listed   bool      // a list had it, so its absence means that the Swarm has deleted it
	unwanted time.Time // since when it is unwanted or absent; zero if it is wanted
}

// next returns the history that includes the lists of w.
func (h history) next(w *swarmState) history {
	out := history{}
	if !w.allTasks {
		maps.Copy(out, h)
	}
	for _, e := range w.endpoints {
		id := e.Container.GetTask()
		t, listed := w.tasks[id]
		if id == "" || !listed && !w.allTasks {
			continue
		}
		past := h[id]
		past.listed, past.unwanted = past.listed || listed, cmp.Or(past.unwanted, w.now)
		if t.Wanted() {
			past.unwanted = time.Time{}
		}
		out[id] = past
	}
	return out
}
