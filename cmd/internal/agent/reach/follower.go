package reach

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep"
)

// reportFor is how long doctor reports that a node has marked itself. The finding ends, because nobody may be able to log in there.
const reportFor = 7 * 24 * time.Hour

var (
	changeCheck = &health.Check{Level: slog.LevelWarn, Once: true, Message: "cannot change whether this node is marked as behind NAT"}
	recordCheck = &health.Check{Level: slog.LevelWarn, Once: true, Message: "cannot keep the reason why this node is marked as behind NAT"}
)

// Cluster is what a Follower needs of the control plane. *controlplane.Node implements it.
type Cluster interface {
	Self() (nodeID, clusterID string)
	Tables() *state.Replica
	TestReach(context.Context) controlplane.Reach
	Propose(context.Context, *statev1.Command) (*statev1.Result, error)
}

// Config configures a Follower.
type Config struct {
	Cluster Cluster
	Paths   func() []vtep.PathStatus
	Probes  bool   // path probes are on
	File    string // of the record
	Log     *slog.Logger
}

// Follower sets and clears the mark of this node.
type Follower struct {
	cfg    Config
	health *health.Tracker
	tests  streak      // owned by Run
	called atomic.Bool // the opposite of facts.untested

	mu     sync.Mutex
	record record
}

// New returns a Follower. Call Run next.
func New(cfg Config) *Follower {
	f := &Follower{cfg: cfg, health: health.New(cfg.Log)}
	var err error
	f.record, err = loadRecord(cfg.File)
	f.health.Set(recordCheck, "", err)
	return f
}

// Run follows the reachability of this node until ctx ends.
func (f *Follower) Run(ctx context.Context) {
	for loop.Sleep(ctx, loop.UntilWhole(time.Now(), lookEvery)) {
		f.step(ctx)
	}
}

func (f *Follower) step(ctx context.Context) {
	began, next := time.Now(), f.next()
	if next == test {
		f.tests = f.tests.with(f.cfg.Cluster.TestReach(ctx), began)
		f.called.Store(f.tests.Callable == controlplane.CallableYes)
		next = f.next()
	}
	source := f.tests.Source
	switch next {
	case wait, test:
		return
	case mark:
		if f.change(ctx, true) {
			f.remember(record{Cause: causeLater, Source: source})
			f.cfg.Log.Warn("the managers can no longer connect to this node, so it has marked itself as behind NAT", "seen_as", source)
		}
	case unmark:
		if f.change(ctx, false) {
			f.cfg.Log.Info("the managers can connect to this node now, so it is no longer marked as behind NAT")
		}
	}
	f.tests = streak{} // a change that has failed needs new tests, too
}

func (f *Follower) next() action {
	self, r := f.self()
	if self.GetRole() != statev1.Role_ROLE_WORKER {
		return rest
	}
	t := f.cfg.Cluster.Tables()
	hubs, _ := t.HubIDs()
	return decide(facts{
		now: time.Now(), marked: self.BehindNat, relays: self.Relay == statev1.Relay_RELAY_ON,
		hasHubs: len(hubs) > 0, oldVersion: t.Rules() < state.NATVersion,
		directPath: !self.BehindNat && f.hasDirectPath(), noProbes: !f.cfg.Probes,
		untested: !f.called.Load(), record: r, tests: f.tests,
	})
}

// self returns this node or nil, and the record of its mark. It drops a record whose mark is gone.
func (f *Follower) self() (*statev1.Node, record) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id, _ := f.cfg.Cluster.Self()
	self := f.cfg.Cluster.Tables().Node(id)
	if self == nil { // the replica may be missing for now
		return nil, record{}
	}
	if f.record.Node != id || !self.BehindNat {
		f.store(record{})
	}
	return self, f.record
}

// store needs f.mu.
func (f *Follower) store(r record) {
	if r != f.record {
		f.record = r
		f.health.Set(recordCheck, "", r.save(f.cfg.File))
	}
}

func (f *Follower) remember(r record) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.Node, _ = f.cfg.Cluster.Self()
	r.Time = time.Now()
	f.store(r)
}

func (f *Follower) change(ctx context.Context, behindNAT bool) (done bool) {
	err := f.propose(ctx, behindNAT)
	if ctx.Err() == nil {
		f.health.Set(changeCheck, "", err)
	}
	return err == nil
}

func (f *Follower) propose(ctx context.Context, behindNAT bool) error {
	id, _ := f.cfg.Cluster.Self()
	u := &statev1.UpdateNode{Id: id, BehindNat: &behindNAT}
	_, err := f.cfg.Cluster.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: u}})
	return err
}

// MarkNewWorker completes a join whose manager has not marked this node, although a test has failed since. A manager with release 0.6.0
// tests only a host whose address is translated. The node stays as it is if it has a direct path, or if a second test differs.
func (f *Follower) MarkNewWorker(ctx context.Context) (marked bool) {
	if f.hasDirectPath() || f.cfg.Cluster.TestReach(ctx).Callable != controlplane.CallableNo {
		return false
	}
	return f.propose(ctx, true) == nil // the join warns of the closed port
}

// JoinedBehindFilter records that a join has marked this node, although a manager sees an address of its own. nearby says that the way
// to that manager does not cross the internet.
func (f *Follower) JoinedBehindFilter(source netip.Addr, nearby bool) {
	f.remember(record{Cause: causeJoin, Source: source, Nearby: nearby})
}

// Confirm notes that the operator asks for the mark. The node then neither clears nor reports it. If the request is refused, the node
// goes on telling the managers that it supports the mark.
func (f *Follower) Confirm() {
	f.called.Store(false)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.store(record{})
}

// Findings reports that this node has marked itself.
func (f *Follower) Findings() []*overlaydv1.Finding {
	self, r := f.self()
	if r.Cause != causeLater || time.Since(r.Time) > reportFor {
		return nil
	}
	return []*overlaydv1.Finding{cause.ClusterMarkedItself.With(cause.Args{
		"time": r.Time.UTC().Format(time.RFC3339), "source": r.Source,
		"port": self.VxlanPort, "control_port": self.ControlPort, "gossip_port": self.GossipPort,
	}).Finding()}
}
