package vtep

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

const (
	// wideShare limits the wide TAPs to a quarter of the descriptor store. With 8 workers, 200 networks then take 1,496
	// of the unit's 2,048 descriptors.
	wideShare = 4
	// networkFDs is the room that one more network needs in the store: a narrow TAP and two DNS sockets.
	networkFDs = lanes + 2
)

// queueBudget chooses the number of queues of multiqueue TAPs, so that they fit into the descriptor store. A wide TAP
// has all lanes for each worker. A narrow TAP has that many queues in total. Without a store, every TAP is wide.
type queueBudget struct {
	store *fdstore.Store

	mu   sync.Mutex
	open map[string]int // queues by the TAP's key in the store
}

// newQueueBudget returns the budget for a store, which may be nil. Release be8732c had no budget. If its wide TAPs have
// filled the store, newQueueBudget removes those over the limit. Otherwise the other networks would never find room.
func newQueueBudget(store *fdstore.Store) *queueBudget {
	b := &queueBudget{store: store, open: map[string]int{}}
	if used, capacity := store.Usage(); used+networkFDs >= capacity {
		wide, kept := b.wide(), 0
		for _, key := range slices.Sorted(maps.Keys(wide)) {
			if b.allows(kept, wide[key]) {
				kept += wide[key]
			} else {
				store.Slot(key).Remove()
			}
		}
	}
	return b
}

// wide returns the queues of each wide TAP that is open or waits in the store.
func (b *queueBudget) wide() map[string]int {
	all := b.store.Unclaimed()
	maps.Copy(all, b.open)
	maps.DeleteFunc(all, func(key string, queues int) bool {
		return queues <= lanes || !strings.HasPrefix(key, sandboxTAPKey) && !strings.HasPrefix(key, hostTAPKey)
	})
	return all
}

// allows reports whether wide TAPs may have more queues. The first TAP is always wide.
func (b *queueBudget) allows(used, more int) bool {
	_, capacity := b.store.Usage()
	return capacity <= 0 || used == 0 || used+more <= capacity/wideShare
}

// take returns the number of queues for a TAP. An inherited TAP keeps its queues, because frames wait in them.
func (b *queueBudget) take(key string, inherited, want int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if inherited > 0 {
		want = inherited
	} else if want > lanes {
		used := 0
		for other, queues := range b.wide() {
			if other != key {
				used += queues
			}
		}
		if !b.allows(used, want) {
			want = lanes
		}
	}
	b.open[key] = want
	return want
}

// release returns the queues of a closed TAP to the budget.
func (b *queueBudget) release(key string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.open, key)
}
