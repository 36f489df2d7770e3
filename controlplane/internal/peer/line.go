package peer

import (
	"context"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// RestingPoll is the usual time between two periodic requests of a resting node. Each costs a TLS handshake.
const RestingPoll = 30 * time.Minute

// Line is what the connections to the hubs have shown about this node's uplink, and on a hub about those of the others.
type Line interface {
	// Allowance returns what to add to the timeout of a call to the node with a placeholder.
	Allowance(node netip.Addr) time.Duration
	// Resting reports whether this node is idle behind NAT, and its hubs tell it of changes.
	Resting() bool
}

// Allow returns ctx and limit for a call to the node with an ID, or to any manager for "". Both follow the measured round trips,
// unless ctx allows more.
func (c *Client) Allow(ctx context.Context, id string, limit time.Duration) (context.Context, time.Duration) {
	if c.Line == nil {
		return ctx, limit
	}
	allowance := max(c.Line.Allowance(state.Placeholder(id)), wire.Allowance(ctx))
	if limit > 0 { // 0 is no limit
		limit += allowance
	}
	return wire.WithAllowance(ctx, allowance), limit
}

// AwaitPoll waits for wake, which may be nil, or until a periodic request is due. That is after usual, but a resting node waits for up to
// resting. It returns false if ctx has ended.
func (c *Client) AwaitPoll(ctx context.Context, wake loop.Signal, usual, resting time.Duration) bool {
	for began := time.Now(); ; {
		select {
		case <-wake:
			return true
		case <-ctx.Done():
			return false
		case <-time.After(usual):
		}
		if !c.PutsOff(began, resting) {
			return true
		}
	}
}

// PutsOff reports whether this node rests, and so puts off a periodic request that it has last made at some time.
func (c *Client) PutsOff(last time.Time, longest time.Duration) bool {
	return c.Line != nil && time.Since(last) < longest && c.Line.Resting()
}
