package replica

import (
	"maps"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// ReorderTime is how long an out-of-order batch waits for its predecessors before they are fetched from a manager.
	// Gossip converges within this time in a large cluster, so a later batch is probably lost.
	ReorderTime = 200 * time.Millisecond
	// maxEarly is the maximum number of buffered batches. Each fits into a packet.
	maxEarly = 1024
)

// reorder holds batches that arrived before their predecessors. When changes are made faster than they spread, most do.
type reorder struct {
	index   func() uint64 // returns the replica's index
	overdue func()        // asks a manager

	mu         sync.Mutex
	byPrevious map[uint64]*statev1.Batch
	wanted     uint64 // highest index announced since the timer last found the replica behind
	waiting    bool   // the timer is on
}

// add keeps a batch if there is room. If there is none, a manager will be asked anyway.
func (r *reorder) add(b *statev1.Batch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.byPrevious) < maxEarly {
		r.byPrevious[b.Previous] = b
	}
}

// next removes and returns the batch that follows index, or nil. It drops batches that are not newer.
func (r *reorder) next(index uint64) *statev1.Batch {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.byPrevious[index]
	delete(r.byPrevious, index)
	if b == nil {
		maps.DeleteFunc(r.byPrevious, func(previous uint64, _ *statev1.Batch) bool { return previous < index })
	}
	return b
}

// clear drops all batches.
func (r *reorder) clear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.byPrevious)
}

// want asks a manager for the changes up to index, unless gossip brings them within ReorderTime.
func (r *reorder) want(index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted = max(r.wanted, index)
	if !r.waiting {
		r.wait(r.wanted)
	}
}

// wait checks after ReorderTime whether the replica has reached index. The lock must be held.
func (r *reorder) wait(index uint64) {
	r.waiting = true
	time.AfterFunc(ReorderTime, func() {
		have := r.index()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.waiting = false
		switch {
		case have < index:
			// Ask once for each report: a false index must not keep this node busy.
			r.wanted = 0
			r.overdue()
		case have < r.wanted:
			r.wait(r.wanted)
		}
	})
}
