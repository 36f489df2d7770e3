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

// publishEvery is how often the engine is looked at without a change in the cluster: it may have come, or have lost a network.
const publishEvery = 15 * time.Second

// labelNetwork marks the Docker networks that a Publisher made, with the ID of the cluster's network.
const labelNetwork = "overlayd.network"

// Publisher makes a Docker network for each network of the cluster, and removes it when that is gone.
type Publisher struct {
	// ExclusivePort, if set before Run, replaces the port that NewPublisher got. It returns the UDP port that overlayd keeps
	// from Docker's own overlay at the moment, or 0 if they can share it.
	ExclusivePort func() uint16

	cluster Cluster
	engine  dockerapi.Client
	driver  string
	port    int // that overlayd has for VXLAN
	log     *slog.Logger

	mu       sync.Mutex
	problems map[string]string // by name of the network
}

// NewPublisher returns a publisher for the engine that listens on the socket engine, whose users call the plugin driver. port is the
// one that overlayd has for VXLAN.
func NewPublisher(c Cluster, engine, driver string, port int, log *slog.Logger) *Publisher {
	return &Publisher{cluster: c, engine: dockerapi.New(engine), driver: driver, port: port, log: log}
}

// Run publishes until ctx ends: at once, whenever changed has something, and now and then.
func (p *Publisher) Run(ctx context.Context, changed <-chan struct{}) error {
	loop.Run(ctx, changed, func() time.Duration {
		p.publish(ctx)
		return publishEvery
	})
	return nil
}

// Problems says which networks the engine does not have, and why, for people.
func (p *Publisher) Problems() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Values(p.problems))
}

// publish makes the engine's networks agree with the cluster's. An engine that is not there is no problem.
func (p *Publisher) publish(ctx context.Context) {
	networks, err := p.cluster.Networks()
	if err != nil {
		return // not in a cluster, or nothing known of it yet: the engine keeps what it has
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
	there = p.tidy(ctx, networks, there, problems)
	for _, n := range networks {
		i := slices.IndexFunc(there, func(o dockerapi.Network) bool { return o.Name == n.Name })
		switch {
		case i < 0 && !slices.ContainsFunc(there, func(o dockerapi.Network) bool { return o.Driver == p.driver && o.Labels[labelNetwork] == n.ID }):
			if err := p.create(ctx, p.local(n)); err != nil {
				problems[n.Name] = fmt.Sprintf("network %s: the Docker engine does not take it: %v", n.Name, err)
			}
		case i >= 0 && there[i].Driver != p.driver:
			problems[n.Name] = fmt.Sprintf("network %s: the Docker engine has another network of that name, with driver %s: rename one, or make one of another name: docker network create -d %s --ipam-driver %s --subnet %v NAME",
				n.Name, there[i].Driver, p.driver, p.driver, n.Subnets[0])
		}
	}
	p.publishToSwarm(ctx, networks, there, problems)
	p.lookAtPort(ctx, there, problems)
	p.note(problems)
}

// tidy removes the Docker networks whose network the cluster no longer has, or has with another egress setting, and returns the others.
func (p *Publisher) tidy(ctx context.Context, networks []Network, there []dockerapi.Network, problems map[string]string) []dockerapi.Network {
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
		// A network of the Swarm goes with the one that it has its settings from.
		staleSettings := func(o dockerapi.Network) bool { return o.Name == n.ConfigFrom.Network && stale(o) }
		var why string // if the engine refuses
		switch {
		case changed(n):
			if users, err := p.engine.Users(ctx, &n); err != nil || len(users) > 0 {
				problems[n.Name] = fmt.Sprintf("network %s has another egress setting now (--internal) than its Docker network, which overlayd replaces once no container refers to it: remove or disconnect %s (docker network disconnect %s NAME), stopped ones too",
					n.Name, cmp.Or(strings.Join(users[:min(len(users), 5)], ", "), "its containers"), n.Name)
				return false
			}
			why = "has another egress setting now than its containers in the Docker engine, which have to end first"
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

// local is the Docker network for containers of one engine.
func (p *Publisher) local(n Network) dockerapi.Network {
	out := dockerapi.Network{Name: n.Name, Driver: p.driver, Internal: n.Internal}
	take(&out, n, p.driver)
	return out
}

// take gives a Docker network the subnets of one of the cluster, and its label.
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

// note keeps the problems, and logs those that are new.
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
