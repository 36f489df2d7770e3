package tunnel

import (
	"context"
	"crypto/tls"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// connectTime limits one attempt to connect to a hub. TCP and TLS take two round trips, and a line may have a queue of several seconds.
	connectTime = 30 * time.Second
	// connectAgain is when a further attempt starts beside those that are under way. TCP would repeat a lost SYN ever later.
	connectAgain = 4 * time.Second
	// The pause after a failed attempt grows from minRetry to maxRetry.
	minRetry, maxRetry = 100 * time.Millisecond, 2 * time.Second
)

// Run keeps a session to each hub until ctx ends. It passes streams for the control port to control, which owns them and may block.
func (t *Tunnel) Run(ctx context.Context, control func(net.Conn)) {
	type task struct {
		hub   string
		epoch int
	}
	var keeping sync.WaitGroup
	defer keeping.Wait()
	t.setControl(control)
	defer t.setControl(nil)
	running := map[task]context.CancelFunc{}
	for more := true; more; more = loop.Wait(ctx, t.changed, loop.Idle) {
		t.mu.Lock()
		hubs, epoch := t.hubs, t.epoch
		t.mu.Unlock()
		for l, stop := range running {
			if l.epoch != epoch || !slices.Contains(hubs, l.hub) {
				stop()
				delete(running, l)
			}
		}
		for _, hub := range hubs {
			if l := (task{hub, epoch}); hub != t.cfg.Self && running[l] == nil {
				ctx, stop := context.WithCancel(ctx)
				running[l] = stop
				keeping.Go(func() { t.keepLink(ctx, hub) })
			}
		}
	}
}

func (t *Tunnel) setControl(control func(net.Conn)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.control = control
}

// keepLink keeps a link to a hub until ctx ends. A link that falls silent stays in use until its replacement answers, because the
// replacement may need a better line than it does.
func (t *Tunnel) keepLink(ctx context.Context, hub string) {
	var running sync.WaitGroup
	defer running.Wait()
	var current *link
	backoff := loop.Backoff{Min: minRetry, Max: maxRetry, Jitter: true}
	for ctx.Err() == nil {
		began := time.Now()
		fresh, streams, err := t.replace(ctx, hub, current)
		if err != nil {
			t.cfg.Log.Debug("no connection to a hub", "hub", hub, "error", err)
		}
		if fresh != nil {
			t.cfg.Log.Debug("connected to a hub", "hub", hub)
			t.addLink(ctx, fresh)
			running.Go(func() {
				defer t.removeLink(fresh)
				t.runLink(ctx, fresh, streams)
			})
			if current != nil {
				current.close()
			}
			current = fresh
		}
		for current.prompt() && ctx.Err() == nil {
			select {
			case <-current.doubted:
			case <-current.mux.CloseChan():
			case <-ctx.Done():
			}
		}
		if time.Since(began) > maxRetry { // the attempt or the link was the pause
			backoff.Reset()
		}
		loop.Sleep(ctx, backoff.Fail(time.Now()))
		if err != nil {
			t.restAfterFailure(ctx)
		}
	}
}

// restAfterFailure keeps a node that rests on its other hubs from dialling a dead one all the time.
func (t *Tunnel) restAfterFailure(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, idleGap)
	defer cancel()
	loop.Until(ctx, inUseGap, func() bool { return !t.Resting() })
}

// replace opens a link to a hub. It returns none if old, which may be nil, has recovered meanwhile.
func (t *Tunnel) replace(ctx context.Context, hub string, old *link) (*link, linkStreams, error) {
	if old.prompt() {
		return nil, linkStreams{}, nil
	}
	began := time.Now()
	s, err := t.connect(ctx, hub)
	if err != nil {
		return nil, linkStreams{}, err
	}
	if old.heardSince(began) {
		s.close()
		return nil, linkStreams{}, nil
	}
	fresh, streams, err := t.greet(ctx, s, placeholderOf(hub))
	if err != nil {
		s.close()
	}
	return fresh, streams, err
}

// connect starts attempts until the first one has succeeded or failed.
func (t *Tunnel) connect(ctx context.Context, hub string) (*session, error) {
	type result struct {
		conn *tls.Conn
		err  error
	}
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithTimeout(wire.WithAllowance(ctx, connectTime), connectTime)
	defer cancel()
	results := make(chan result)
	attempt := func() {
		conn, err := t.cfg.Connect(ctx, hub)
		select {
		case results <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.NetConn().Close() // another one was first
			}
		}
	}
	for {
		attempts.Go(attempt)
		again := connectAgain + t.ownDelay()
		if t.Resting() {
			again = connectTime
		}
		select {
		case r := <-results:
			if r.err != nil {
				return nil, r.err
			}
			return newSession(r.conn, yamux.Client)
		case <-time.After(again):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (t *Tunnel) addLink(ctx context.Context, l *link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if ctx.Err() == nil { // otherwise its successor may be there already
		t.links[l.hub] = l
	}
}

func (t *Tunnel) removeLink(l *link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.links[l.hub] == l {
		delete(t.links, l.hub)
	}
}

func (t *Tunnel) allLinks() []*link {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.links))
}
