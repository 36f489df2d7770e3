package vtep

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/fdstore"
	"github.com/overlayd/overlayd/internal/loop"
)

// With Config.Store, packets wait in the TAPs and sockets while no process runs. The old process calls drain, ends Run
// and saves its receiving keys in Close. The new one takes the descriptors where it would open them, and reads nothing before Run.

const (
	// keyWait is how long after the start frames of an encrypted network wait in the TAP for sending keys. The TAP holds more
	// than a worker's backlog.
	keyWait     = time.Second
	restartPoll = 2 * time.Millisecond
)

// Prefixes of the keys of TAPs in the store.
const sandboxTAPKey, hostTAPKey = "tap", "dev"

func (n *network) tapKey() string {
	if n.cfg.Sandbox {
		return sandboxTAPKey + n.cfg.VNI.String()
	}
	return hostTAPKey + n.cfg.Device
}

// tapSlot returns the place of a network's TAP in the store. The calling thread is in the namespace of the TAP.
func (v *VTEP) tapSlot(n *network) fdstore.Slot {
	c := &n.cfg
	return v.cfg.Store.Slot(n.tapKey(), c.Name, c.VNI, c.Sealed, c.Addresses, n.fwd.LocalMAC, v.cfg.Queues, v.cfg.Disable)
}

// drain waits for the frames in the backlogs of the workers.
func (v *VTEP) drain(workers []*worker) {
	waiting := func(w *worker) bool { return w.waits.some.Load() }
	for end := v.now() + forward.HoldTime; slices.ContainsFunc(workers, waiting) && v.now() < end; {
		time.Sleep(restartPoll)
	}
}

// emptyQueues lets the workers forward the packets that the fast path queued before it became headless. Without a
// descriptor store, the queues are lost at exit.
func emptyQueues(workers []*worker) {
	const limit = 100 * time.Millisecond // slow-path traffic may never stop
	for end, idle := time.Now().Add(limit), 0; idle < 2 && time.Now().Before(end); {
		var read atomic.Int64
		_ = onEach(workers, func(w *worker) error { w.flush(); read.Add(int64(w.read)); return nil }) // a round follows
		if idle++; read.Load() > 0 {
			idle = 0
		}
	}
}

// awaitKeys makes the workers read each of the paused TAPs once its network has all sending keys, or after keyWait.
func (v *VTEP) awaitKeys(ctx context.Context, workers []*worker, paused map[*network]*openedTAP) {
	for end := time.Now().Add(keyWait); len(paused) > 0 && loop.Sleep(ctx, restartPoll); {
		for n, p := range paused {
			if time.Now().Before(end) && !v.keys.CanSeal(v.peersOf(n)) {
				continue
			}
			delete(paused, n)
			for _, w := range workers {
				w.do(func() error {
					if w.networks[n.fwd] != n || n.tap.Load() != p { // removed or replaced meanwhile
						return nil
					}
					return w.serve(n)
				})
			}
		}
	}
}

func (v *VTEP) peersOf(n *network) []netip.Addr {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return n.peers
}
