package docker

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/inventory"
	"github.com/overlayd/overlayd/cmd/internal/docker/published"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
)

// publishEvery is the resync interval. The engine may have started or lost a network without any change in the cluster.
const publishEvery = 15 * time.Second

// Publisher creates a Docker network for each cluster network, and removes it with the cluster network.
//
// Deprecated: the daemon does this together with the networks that Docker creates.
type Publisher struct {
	// ExclusivePort, if set before Run, overrides the port passed to NewPublisher. It returns the UDP port that
	// overlayd currently holds exclusively, or 0 if Docker's overlay driver can share it.
	ExclusivePort func() uint16

	cluster Cluster
	engine  dockerapi.Client
	driver  string
	port    int
	log     *slog.Logger
	health  *health.Tracker
}

// NewPublisher returns a publisher for the engine at the given socket. driver is the plugin's name in Docker, and port
// is overlayd's VXLAN port.
//
// Deprecated: see Publisher.
func NewPublisher(c Cluster, engine, driver string, port int, log *slog.Logger) *Publisher {
	return &Publisher{cluster: c, engine: dockerapi.New(engine), driver: driver, port: port, log: log, health: health.New(log)}
}

// Run reconciles at startup, on each signal from changed, and periodically, until ctx is done.
func (p *Publisher) Run(ctx context.Context, changed <-chan struct{}) error {
	loop.Run(ctx, changed, func() time.Duration {
		p.publish(ctx)
		return publishEvery
	})
	return nil
}

func (p *Publisher) publish(ctx context.Context) {
	networks, err := p.cluster.Networks()
	if err != nil {
		return
	}
	s := &published.Snapshot{Driver: p.driver, Port: p.port, Plugin: p.engine.HasPlugin(ctx, SwarmDriver)}
	s.Engine, err = p.engine.Networks(ctx)
	if err != nil {
		return
	}
	if c, ok := p.cluster.(interface{ EngineUp() }); ok {
		c.EngineUp()
	}
	for _, n := range networks {
		if !n.Unpublished {
			s.Cluster = append(s.Cluster, published.Network{ID: n.ID, Name: n.Name, Subnets: n.Subnets, Internal: n.Internal})
		}
	}
	if p.ExclusivePort != nil {
		s.Port = int(p.ExclusivePort())
	}
	s.Role, _ = p.engine.Swarm(ctx) // without an answer, it is no manager
	published.Plan(s).Apply(ctx, p.engine, p.health, p.log)
}

// Problems describes which networks could not be reconciled, and why.
func (p *Publisher) Problems() (out []string) {
	for _, problem := range p.health.Problems() {
		out = append(out, problem.Text)
	}
	return out
}

// Namer gives the endpoints of this engine's containers their names and aliases.
//
// Deprecated: the daemon also reports services and health, which Cluster cannot take.
type Namer struct {
	cluster Cluster
	engine  dockerapi.Client
	log     *slog.Logger
}

// NewNamer returns a namer for the engine that listens on a socket.
//
// Deprecated: see Namer.
func NewNamer(c Cluster, engine string, log *slog.Logger) *Namer {
	return &Namer{c, dockerapi.New(engine), log}
}

// Run names containers until ctx ends.
func (n *Namer) Run(ctx context.Context) error {
	changed := loop.NewSignal()
	all := inventory.New(n.engine, changed.Notify)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { n.engine.Follow(ctx, nil, all.Observe) })
	running.Go(func() { all.Run(ctx) })
	loop.Run(ctx, changed, func() time.Duration {
		networks, err := n.cluster.Networks()
		containers, _ := all.Containers()
		for _, c := range containers {
			for _, at := range c.Networks {
				for _, network := range networks {
					if e, ok := n.cluster.Endpoint(network.ID, at.IP); ok {
						labels := slices.DeleteFunc(slices.Clone(at.Aliases), func(s string) bool { return strings.Contains(s, ".") })
						err = errors.Join(err, n.cluster.SetNames(ctx, e.ID, labels))
					}
				}
			}
		}
		if err != nil {
			n.log.Warn("containers of other hosts do not find those of Docker by name", "error", err)
			return publishEvery
		}
		return loop.Idle
	})
	return nil
}
