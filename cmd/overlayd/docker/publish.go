package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/internal/loop"
)

// publishEvery is the resync interval. The engine may have started or lost a network without any change in the cluster.
const publishEvery = 15 * time.Second

// labelNetwork marks the Docker networks that a Publisher made, with the ID of the cluster's network.
const labelNetwork = "overlayd.network"

// Publisher creates a Docker network for each cluster network, and removes it with the cluster network.
type Publisher struct {
	// ExclusivePort, if set before Run, overrides the port passed to NewPublisher. It returns the UDP port that
	// overlayd currently holds exclusively, or 0 if Docker's overlay driver can share it.
	ExclusivePort func() uint16

	cluster Cluster
	engine  dockerapi.Client
	driver  string
	port    int // overlayd's VXLAN port
	log     *slog.Logger

	mu       sync.Mutex
	problems map[string]string // by name of the network
}

// NewPublisher returns a publisher for the engine at the given socket. driver is the plugin's name in Docker, and port
// is overlayd's VXLAN port.
func NewPublisher(c Cluster, engine, driver string, port int, log *slog.Logger) *Publisher {
	return &Publisher{cluster: c, engine: dockerapi.New(engine), driver: driver, port: port, log: log}
}

// Run reconciles at startup, on each signal from changed, and periodically, until ctx is done.
func (p *Publisher) Run(ctx context.Context, changed <-chan struct{}) error {
	loop.Run(ctx, changed, func() time.Duration {
		p.publish(ctx)
		return publishEvery
	})
	return nil
}

// Problems describes which networks could not be reconciled, and why.
func (p *Publisher) Problems() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Values(p.problems))
}

// publish reconciles the engine's networks with the cluster's. An unreachable engine is not reported as a problem.
func (p *Publisher) publish(ctx context.Context) {
	networks, err := p.cluster.Networks()
	if err != nil {
		return // no cluster state yet: leave the engine's networks alone
	}
	networks = slices.DeleteFunc(networks, func(n Network) bool { return n.Unpublished })
	there, err := p.engine.Networks(ctx)
	if err != nil {
		return
	}
	if c, ok := p.cluster.(interface{ EngineUp() }); ok { // Cluster is released, and cannot gain a method
		c.EngineUp()
	}
	problems := map[string]string{}
	there = p.removeStale(ctx, networks, there, problems)
	for _, n := range networks {
		i := slices.IndexFunc(there, func(o dockerapi.Network) bool { return o.Name == n.Name })
		switch {
		case i < 0 && !slices.ContainsFunc(there, func(o dockerapi.Network) bool { return o.Driver == p.driver && o.Labels[labelNetwork] == n.ID }):
			if err := p.create(ctx, p.local(n)); err != nil {
				problems[n.Name] = fmt.Sprintf("network %s: the Docker engine rejects it: %v", n.Name, err)
			}
		case i >= 0 && there[i].Driver != p.driver:
			problems[n.Name] = fmt.Sprintf("network %s: the Docker engine has another network of that name, with driver %s: rename one, or make one of another name: docker network create -d %s --ipam-driver %s --subnet %v NAME",
				n.Name, there[i].Driver, p.driver, p.driver, n.Subnets[0])
		}
	}
	p.publishToSwarm(ctx, networks, there, problems)
	p.checkPort(ctx, there, problems)
	p.note(problems)
}

// removeStale removes the Docker networks whose cluster network was removed or changed its egress setting. It returns the
// rest.
func (p *Publisher) removeStale(ctx context.Context, networks []Network, there []dockerapi.Network, problems map[string]string) []dockerapi.Network {
	stale := func(n dockerapi.Network) bool {
		id := n.Labels[labelNetwork]
		return id != "" && (n.Driver == p.driver || n.ConfigOnly) && !slices.ContainsFunc(networks, func(c Network) bool { return c.ID == id })
	}
	changed := func(n dockerapi.Network) bool {
		return slices.ContainsFunc(networks, func(c Network) bool {
			return n.Internal != c.Internal && (n.Driver == p.driver && n.Labels[labelNetwork] == c.ID || n.ConfigFrom != nil && n.ConfigFrom.Network == c.Name+ofSettings)
		})
	}
	return slices.DeleteFunc(slices.Clone(there), func(n dockerapi.Network) bool {
		// A Swarm network is removed together with its config-only network.
		staleSettings := func(o dockerapi.Network) bool { return o.Name == n.ConfigFrom.Network && stale(o) }
		var why string // if the engine refuses
		switch {
		case changed(n):
			if users, err := p.engine.Users(ctx, &n); err != nil || len(users) > 0 {
				problems[n.Name] = fmt.Sprintf("network %s now differs in its egress setting (--internal) from its Docker network, which overlayd replaces once no container refers to it: remove or disconnect %s (docker network disconnect %s NAME), stopped ones too",
					n.Name, cmp.Or(strings.Join(users[:min(len(users), 5)], ", "), "its containers"), n.Name)
				return false
			}
			why = "now differs in its egress setting from its Docker network, whose containers must be stopped first"
		case stale(n), n.Scope == dockerapi.ScopeSwarm && n.ConfigFrom != nil && slices.ContainsFunc(there, staleSettings):
			why = "is gone from the cluster, and the Docker engine still uses it"
		default:
			return false
		}
		err := p.engine.RemoveNetwork(ctx, n.ID)
		if _, refused := errors.AsType[dockerapi.Refusal](err); refused {
			problems[n.Name] = fmt.Sprintf("network %s %s: %v", n.Name, why, err)
		}
		return err == nil
	})
}

// local returns the local-scope Docker network for n.
func (p *Publisher) local(n Network) dockerapi.Network {
	out := dockerapi.Network{Name: n.Name, Driver: p.driver, Internal: n.Internal}
	take(&out, n, p.driver)
	return out
}

// take sets a Docker network's subnets and label from the cluster network n.
func take(e *dockerapi.Network, n Network, driver string) {
	e.Labels = map[string]string{labelNetwork: n.ID}
	e.SetSubnets(driver, n.Subnets)
}

func (p *Publisher) create(ctx context.Context, n dockerapi.Network) error {
	err := p.engine.CreateNetwork(ctx, n)
	if err == nil {
		p.log.Info("the Docker engine has a new network", "network", n.Name, "driver", cmp.Or(n.Driver, "none"))
	}
	return err
}

// note stores the problems and logs the new ones.
func (p *Publisher) note(problems map[string]string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, text := range problems {
		if p.problems[name] != text {
			p.log.Warn("a network is not in the Docker engine", "network", name, "reason", text)
		}
	}
	p.problems = problems
}
