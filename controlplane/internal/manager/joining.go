package manager

import (
	"context"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/loop"
)

// joining counts the join requests that a manager is working on, by node ID. A host that has given up on one asks whether it is a member,
// and the answer must not overtake the request. The zero value is ready.
type joining struct {
	mu       sync.Mutex
	requests map[string]int
}

func (j *joining) begin(id string) (end func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.requests == nil {
		j.requests = map[string]int{}
	}
	j.requests[id]++
	return func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.requests[id]--
		if j.requests[id] == 0 {
			delete(j.requests, id)
		}
	}
}

// await waits until no request of a node is left.
func (j *joining) await(ctx context.Context, id string) error {
	const pollEvery = 10 * time.Millisecond
	ended := loop.Until(ctx, pollEvery, func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.requests[id] == 0
	})
	if !ended {
		return ctx.Err()
	}
	return nil
}

// untilDeadline returns a context that outlasts the cancellation of a request. A canceled proposal might be committed later, after the host
// has heard that it is no member.
func untilDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, has := ctx.Deadline()
	if !has {
		deadline = time.Now().Add(peer.CallTimeout)
	}
	return context.WithDeadline(context.WithoutCancel(ctx), deadline)
}
