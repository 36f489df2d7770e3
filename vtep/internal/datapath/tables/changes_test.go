package tables

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/virtualtest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestChangesWakeRun makes changes while virtual time stands still. Run must write each of them without waiting for its timer.
func TestChangesWakeRun(t *testing.T) {
	linktest.Root(t)
	virtualtest.Run(t, func(t *testing.T) {
		w := newWorld(t, false, func(n *forward.Network) { n.Isolate = true })
		ctx, stop := context.WithCancel(t.Context())
		defer synctest.Wait()
		defer stop()
		go w.tables.Run(ctx)
		for i := range 300 {
			w.change()
			synctest.Wait()
			if c := w.mirror.changes.take(); c.macs != nil || w.tables.peersChanged.Load() {
				t.Fatalf("change %d is not written yet: %+v, peers: %v", i, c, w.tables.peersChanged.Load())
			}
		}
	})
}
