package manager

import (
	"maps"
	"sync"
	"time"
)

// uncallableFor is how long a node stays in Uncallable. It is short, because the node may be downgraded. One that still needs the mark
// reports again in time.
const uncallableFor = time.Minute

// Uncallable holds the nodes that accept no connections, but have lately shown that they support the mark for that. Without it, each of
// them would keep the others from raising the cluster version. The zero value is empty.
type Uncallable struct {
	mu    sync.Mutex
	heard map[string]time.Time // by node ID
}

// Add records a node.
func (u *Uncallable) Add(id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.heard == nil {
		u.heard = map[string]time.Time{}
	}
	maps.DeleteFunc(u.heard, func(_ string, at time.Time) bool { return time.Since(at) >= uncallableFor })
	u.heard[id] = time.Now()
}

func (u *Uncallable) has(id string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	at, known := u.heard[id]
	return known && time.Since(at) < uncallableFor
}
