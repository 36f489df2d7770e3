package announce

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// An announcement is repeated for receivers that have restarted. A large cluster repeats less often, so that a node gets at
	// most one repetition in perNode.
	repeatEvery, perNode = 2 * time.Second, 100 * time.Millisecond
	// maxMissed is the number of missed repetitions after which an announcement expires, if there is a leader.
	maxMissed = 10
	// leaderTime is how long to wait for a leader.
	leaderTime = 500 * time.Millisecond
)

// Cluster is what an Exchange needs of the control plane. *controlplane.Node implements it.
type Cluster interface {
	Self() (nodeID, clusterID string)
	Tables() *state.Replica
	Fresh(context.Context) error
	Sole(context.Context) error
	Announce(ctx context.Context, to *statev1.Node, b *statev1.Batch) error
	OnAnnouncement(func(ctx context.Context, node string, b *statev1.Batch))
}

// Exchange sends this host's announcement to all nodes, and keeps theirs. It sends nothing while there is nothing to announce.
type Exchange struct {
	cp      Cluster
	changed func(context.Context)
	log     *slog.Logger
	wake    loop.Signal

	mu       sync.Mutex
	own      *statev1.Batch     // immutable
	since    time.Time          // when own was set
	sent     map[string]message // the last attempt, by the ID of the node
	calling  map[string]bool
	received map[string]message
}

type message struct {
	batch  *statev1.Batch
	at     time.Time
	failed bool
}

// New returns an Exchange. It calls changed when the announcement of another node has changed.
func New(cp Cluster, changed func(context.Context), log *slog.Logger) *Exchange {
	return &Exchange{
		cp:       cp,
		changed:  changed,
		log:      log,
		wake:     loop.NewSignal(),
		sent:     map[string]message{},
		calling:  map[string]bool{},
		received: map[string]message{},
	}
}

func same(a, b *statev1.Batch) bool {
	return slices.EqualFunc(a.GetDeltas(), b.GetDeltas(), func(x, y *statev1.Delta) bool { return proto.Equal(x, y) })
}

// Set replaces this host's announcement. Its index is that of this host's replica.
func (x *Exchange) Set(b *statev1.Batch) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !same(x.own, b) {
		x.own, x.since = b, time.Now()
		x.wake.Notify()
	}
}

// All returns the announcements that are not empty by the ID of their node, which is self for this host.
func (x *Exchange) All(self string) map[string]*statev1.Batch {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := map[string]*statev1.Batch{}
	for node, m := range x.received {
		out[node] = m.batch
	}
	delete(out, self)
	if len(x.own.GetDeltas()) > 0 {
		out[self] = x.own
	}
	return out
}

// Run exchanges announcements until ctx ends.
func (x *Exchange) Run(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	x.cp.OnAnnouncement(x.Receive)
	loop.Run(ctx, x.wake, func() time.Duration {
		nodes := x.cp.Tables().Nodes()
		interval := max(repeatEvery, time.Duration(len(nodes))*perNode)
		b, due := x.due(nodes, interval)
		for _, n := range due {
			calls.Go(func() { x.send(ctx, n, b) })
		}
		if left := x.expire(ctx, maxMissed*interval); left == 0 && b == nil {
			return loop.Idle
		}
		return repeatEvery
	})
}

// due returns the announcement, if there is one, and the nodes that need it now. A node has one call at a time, so a dead one
// delays no other.
func (x *Exchange) due(nodes []*statev1.Node, interval time.Duration) (b *statev1.Batch, out []*statev1.Node) {
	self, _ := x.cp.Self()
	x.mu.Lock()
	defer x.mu.Unlock()
	empty := len(x.own.GetDeltas()) == 0
	if empty && time.Since(x.since) > maxMissed*interval { // the previous one expires by itself
		clear(x.sent)
		return nil, nil
	}
	for _, n := range nodes {
		if n.Id == self || x.calling[n.Id] {
			continue
		}
		last := x.sent[n.Id]
		outdated := last.batch != x.own
		repeats := last.failed || !empty // an empty announcement has to arrive only once
		if outdated || repeats && time.Since(last.at) >= interval {
			x.calling[n.Id] = true
			x.sent[n.Id] = message{at: time.Now()}
			out = append(out, n)
		}
	}
	return x.own, out
}

func (x *Exchange) send(ctx context.Context, to *statev1.Node, b *statev1.Batch) {
	err := x.cp.Sole(ctx) // a clone must not end the original's endpoints
	if err == nil {
		err = x.cp.Announce(ctx, to, b)
	}
	if err != nil {
		x.log.Debug("cannot announce containers to a node", "peer", to.Name, "error", err)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.calling, to.Id)
	x.sent[to.Id] = message{b, x.sent[to.Id].at, err != nil}
	if b != x.own {
		x.wake.Notify()
	}
}

// Receive stores the announcement of another node.
func (x *Exchange) Receive(ctx context.Context, node string, b *statev1.Batch) {
	if b.Index > x.cp.Tables().Index() {
		x.refresh(ctx) // an endpoint that is no longer announced may be registered now
	}
	x.mu.Lock()
	changed := !same(x.received[node].batch, b)
	delete(x.received, node)
	if len(b.Deltas) > 0 {
		x.received[node] = message{batch: b, at: time.Now()}
	}
	x.mu.Unlock()
	if changed {
		x.wake.Notify()
		x.changed(ctx)
	}
}

// refresh brings the replica up to date, and reports whether a leader has answered.
func (x *Exchange) refresh(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, leaderTime)
	defer cancel()
	return x.cp.Fresh(ctx) == nil
}

// expire forgets old announcements, and returns how many are left. Without a leader they all stay, because the containers of a host
// outlive its daemon.
func (x *Exchange) expire(ctx context.Context, age time.Duration) (left int) {
	old := func(m message) bool { return time.Since(m.at) > age }
	x.mu.Lock()
	all := slices.Collect(maps.Values(x.received))
	x.mu.Unlock()
	if !slices.ContainsFunc(all, old) || !x.refresh(ctx) {
		return len(all)
	}
	defer x.changed(ctx)
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.DeleteFunc(x.received, func(_ string, m message) bool { return old(m) })
	return len(x.received)
}
