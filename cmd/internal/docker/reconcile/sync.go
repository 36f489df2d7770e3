package reconcile

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/inventory"
	"github.com/overlayd/overlayd/cmd/internal/service"
	"github.com/overlayd/overlayd/controlplane"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

const (
	resyncEvery = 30 * time.Second
	retryAfter  = time.Second
)

// Config holds a Sync's dependencies and settings.
type Config struct {
	Cluster *controlplane.Node
	Agent   *agent.Agent
	Service *service.Service
	Engine  dockerapi.Client
	Driver  string // the name of the daemon's own plugin
	// Clamp lowers the MSS of the connections through a bridge.
	Clamp func(device string)
	Log   *slog.Logger
}

// Sync runs all parts for one engine.
type Sync struct {
	Inventory *inventory.Inventory

	cfg       *Config
	reconnect loop.Signal
	role      *role
	names     *names
	networks  *networks
	services  *services
	ingress   *ingress
}

// New returns a Sync. Call Run next.
func New(cfg Config) *Sync {
	s := &Sync{cfg: &cfg, reconnect: loop.NewSignal(), role: &role{engine: cfg.Engine}}
	s.Inventory = inventory.New(cfg.Engine, func() { s.names.wake.Notify(); s.ingress.wake.Notify() })
	s.names = &names{newPart(s.cfg, namesCheck), s.Inventory}
	s.networks = &networks{part: newPart(s.cfg, networksCheck), role: s.role}
	s.networks.adopted = driver.NewNetworks(driver.Config{Cluster: cfg.Cluster, Agent: cfg.Agent, ClampBridge: cfg.Clamp, Wake: s.networks.wake.Notify, Log: cfg.Log})
	s.services = &services{part: newPart(s.cfg, servicesCheck), role: s.role, watched: map[string]time.Time{}}
	s.ingress = &ingress{newPart(s.cfg, ingressCheck), s.Inventory, s.role}
	return s
}

// Driver returns the docker.Cluster for the plugin.
func (s *Sync) Driver() driver.Driver {
	return driver.New(s.cfg.Service, s.networks.adopted, s.reconnect)
}

// Run reconciles until ctx ends. published is notified when the engine may lack a network of the cluster.
func (s *Sync) Run(ctx context.Context, published loop.Signal) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.Inventory.Run(ctx) })
	running.Go(func() { s.names.run(ctx, s.names.reconcile) })
	running.Go(func() { s.networks.run(ctx, s.networks.reconcile) })
	running.Go(func() { s.services.run(ctx, s.services.reconcile) })
	running.Go(func() { s.ingress.run(ctx, s.ingress.reconcile) })
	running.Go(func() {
		s.cfg.Engine.Follow(ctx, s.reconnect, func(e dockerapi.Event) {
			if s.observe(e); e.Type == "" || e.Type == "plugin" {
				published.Notify()
			}
		})
	})
	w := s.cfg.Cluster.Watch()
	defer w.Close()
	for {
		u, err := w.Next(ctx)
		if err != nil || s.cfg.Agent.CatchUp(ctx) != nil {
			return // ctx has ended
		}
		self, _ := s.cfg.Cluster.Self()
		if u.Index == 0 {
			_ = ruleset.Reserve(nil) // this host is in no cluster; a leftover only makes Docker skip a subnet
		}
		if u.Reset || slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool { return d.Network != nil || d.RemovedNetwork != "" }) {
			published.Notify()
			s.networks.wake.Notify()
			s.services.observe(dockerapi.Event{Type: "network"})
		}
		if u.Reset || slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool { return d.Endpoint.GetNode() == self || d.Endpoint.GetNode() == "" }) {
			s.names.wake.Notify()
			s.ingress.wake.Notify()
		}
	}
}

func (s *Sync) observe(e dockerapi.Event) {
	s.Inventory.Observe(e)
	switch {
	case e.Type == "service":
		s.services.observe(e)
	case e.Type == "", e.Type == "node", e.Type == "network" && !strings.HasSuffix(e.Action, "connect"):
		s.role.stale.Store(true) // a worker has no node events, but gets and loses the network "ingress"
		s.networks.wake.Notify()
		s.ingress.wake.Notify()
		s.services.observe(e)
	}
}

// part holds the fields common to all reconcilers.
type part struct {
	*Config
	wake  loop.Signal
	check *health.Check
	again time.Duration // until the next pass; a pass may shorten it
}

func newPart(cfg *Config, check *health.Check) part {
	return part{Config: cfg, wake: loop.NewSignal(), check: check}
}

// errNoEngine ends a pass without a finding, because a stopped engine is not a fault.
var errNoEngine = errors.New("the Docker engine does not answer")

// run repeats a pass while this host is in a cluster. A failure becomes a finding if the next pass fails too, because another
// host may just be making the same change.
func (p *part) run(ctx context.Context, pass func(context.Context) error) {
	retry, failing := loop.Backoff{Min: retryAfter, Max: resyncEvery}, time.Time{}
	loop.Run(ctx, p.wake, func() time.Duration {
		var err error
		p.again = resyncEvery
		if self, _ := p.Cluster.Self(); self != "" && p.Cluster.Tables().Index() > 0 {
			err = pass(ctx)
		}
		if err == nil || errors.Is(err, errNoEngine) {
			failing = time.Time{}
			p.Agent.Health.Set(p.check, "", nil)
		} else if failing = cmp.Or(failing, time.Now()); time.Since(failing) >= retryAfter && ctx.Err() == nil {
			p.Agent.Health.Set(p.check, "", errors.New(summary(err)))
		}
		if err != nil {
			return min(p.again, retry.Fail(time.Now()))
		}
		retry.Reset()
		return p.again
	})
}

// summary puts the first few of some joined errors on one line.
func summary(err error) string { return agent.FirstOf(strings.Split(err.Error(), "\n"), 3) }

// role caches the engine's Swarm membership.
type role struct {
	engine dockerapi.Client
	stale  atomic.Bool

	mu    sync.Mutex
	swarm dockerapi.Swarm
	until time.Time
}

func (r *role) get(ctx context.Context) (_ dockerapi.Swarm, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stale.Swap(false) || time.Now().After(r.until) {
		r.until = time.Time{}
		r.swarm, err = r.engine.Swarm(ctx)
		// A manager without a quorum does not know the ID.
		if err != nil || r.swarm.LocalNodeState == "pending" || r.swarm.ControlAvailable && r.swarm.Cluster.ID == "" {
			return r.swarm, errNoEngine
		}
		r.until = time.Now().Add(resyncEvery)
	}
	return r.swarm, nil
}
