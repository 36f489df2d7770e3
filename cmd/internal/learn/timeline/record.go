package timeline

import (
	"context"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/internal/loop"
)

// Record polls the daemons of the lab's cluster and keeps their changes in dir, which must exist. It replaces an earlier
// timeline there. It returns nil when ctx ends.
func Record(ctx context.Context, lab *testbed.Lab, dir string) error {
	c, err := clusterOf(lab)
	if err != nil {
		return err
	}
	defer c.close()
	return c.record(ctx, dir)
}

func (c cluster) record(ctx context.Context, dir string) error {
	var h history
	for old := (sample{began: time.Now(), ended: time.Now()}); ; {
		next := sample{began: time.Now()}
		next.views = c.poll(ctx)
		next.ended = time.Now()
		for i, v := range old.views {
			if next.views[i].status == silent { // compare its next answer with its last one
				next.views[i].GetLocalViewResponse = v.GetLocalViewResponse
			}
		}
		if ctx.Err() != nil {
			return nil
		}
		if changes := diff(old, next); len(changes) > 0 {
			h.add(changes)
			if err := h.save(dir); err != nil {
				return err
			}
		}
		old = next
		loop.Sleep(ctx, loop.UntilWhole(time.Now(), pollInterval))
	}
}
