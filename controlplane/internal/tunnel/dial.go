package tunnel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

// A node may just be connecting to the hubs, so Dial tries again after dialAgain, until dialPatience after the first failure.
const dialAgain, dialPatience = 100 * time.Millisecond, time.Second

var (
	errNoHubs = errors.New("the cluster has no hub")
	errNoLink = errors.New("this node has no connection to the hub")
)

// Dial opens a stream to the node with a placeholder. This node's own placeholder leads to a clone that has started earlier.
func (t *Tunnel) Dial(ctx context.Context, to netip.Addr, service Service) (net.Conn, error) {
	h := header{service: service, node: to, started: t.started}
	var failed time.Time // first
	for {
		t.mu.Lock()
		hubs := t.hubs
		t.mu.Unlock()
		if len(hubs) == 0 {
			return nil, errNoHubs
		}
		out, err := wire.First(ctx, hubs, func(ctx context.Context, hub string) (*stream, error) { return t.openThrough(ctx, hub, h) })
		if err == nil {
			return out, nil
		}
		if failed.IsZero() {
			failed = time.Now()
		}
		if to == t.self || time.Since(failed) > dialPatience || !loop.Sleep(ctx, dialAgain) {
			return nil, fmt.Errorf("no hub reaches the node: %w", err)
		}
	}
}

// DialGossip is Dial for the service Gossip.
func (t *Tunnel) DialGossip(ctx context.Context, to netip.Addr) (net.Conn, error) {
	return t.Dial(ctx, to, Gossip)
}

func (t *Tunnel) openThrough(ctx context.Context, hub string, h header) (*stream, error) {
	if hub == t.cfg.Self {
		return t.openToGuest(ctx, t.self, h)
	}
	t.mu.Lock()
	l, running := t.links[placeholderOf(hub)], t.control != nil
	t.mu.Unlock()
	if l != nil {
		l.used.Notify()
		// The other node's line may be slow, and only the hub knows. It refuses the stream when that node's time is up.
		ctx, cancel := context.WithTimeout(ctx, connectTime)
		defer cancel()
		return l.open(ctx, h)
	}
	if running {
		return nil, errNoLink
	}
	// A node looks for clones before it runs, and a clone never runs. This session takes no traffic away from the original.
	ctx, cancel := context.WithTimeout(ctx, connectTime)
	defer cancel()
	s, err := t.connect(ctx, hub)
	if err != nil {
		return nil, err
	}
	out, err := s.open(ctx, h)
	if err != nil {
		s.close()
		return nil, err
	}
	out.sole = s
	return out, nil
}
