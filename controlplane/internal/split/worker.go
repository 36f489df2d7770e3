package split

import (
	"context"
	"time"

	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
)

// follower is a worker's knowledge of a split.
type follower struct {
	last report
	at   time.Time
}

// update asks a manager, and returns the problem or "". After a split the replica may mix both histories, and may list only
// managers that have left. So the problem ends only when the worker has fetched the whole state from either side.
func (f *follower) update(ctx context.Context, peers *peer.Client, sync *replica.Syncer) string {
	if r := askReport(ctx, peers.AnyManager(peer.CallTimeout)); r.Problem != "" {
		f.last, f.at = r, time.Now()
	}
	if f.last.Problem == "" || time.Since(f.at) <= holdTime {
		return f.last.Problem
	}
	sources := []peer.Target{peers.AnyManager(peer.SyncTimeout)}
	for _, m := range f.last.Rivals {
		sources = append(sources, peers.Manager(m, peer.SyncTimeout))
	}
	for _, from := range sources {
		if sync.Fetch(ctx, from, true) == nil {
			sync.Request() // the snapshot may have replaced newer batches
			f.last = report{}
			break
		}
	}
	return f.last.Problem
}
