package docker

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
)

// Name suffixes of the two Docker networks that services need. Cluster network names have no underscores, so these
// cannot collide. Swarm managers distribute only a network's name, its driver and the name of its config-only network.
// Each engine therefore has a config-only network, and one Swarm network refers to it.
const (
	ofSwarm    = "_swarm"
	ofSettings = "_settings"
)

// swarm describes an engine's role in a Swarm.
type swarm struct {
	driver  bool // the managed plugin is enabled
	manager bool
}

func swarmOf(ctx context.Context, e dockerapi.Client) (swarm, error) {
	var plugins []struct {
		Name    string
		Enabled bool
	}
	if err := e.Do(ctx, http.MethodGet, "/plugins", nil, &plugins); err != nil {
		return swarm{}, err
	}
	for _, p := range plugins {
		if p.Name != SwarmDriver || !p.Enabled {
			continue
		}
		info, err := e.Swarm(ctx)
		return swarm{true, info.ControlAvailable}, err
	}
	return swarm{}, nil
}

// publishToSwarm creates the networks for services if the managed plugin is enabled.
func (p *Publisher) publishToSwarm(ctx context.Context, networks []Network, there []dockerapi.Network, problems map[string]string) {
	s, err := swarmOf(ctx, p.engine)
	if err != nil || !s.driver {
		return
	}
	has := func(name string) bool {
		return slices.ContainsFunc(there, func(n dockerapi.Network) bool { return n.Name == name })
	}
	for _, n := range networks {
		settings := dockerapi.Network{Name: n.Name + ofSettings, ConfigOnly: true}
		take(&settings, n, SwarmDriver)
		services := dockerapi.Network{
			Name: n.Name + ofSwarm, Driver: SwarmDriver, Scope: dockerapi.ScopeSwarm, Attachable: true, Internal: n.Internal, ConfigFrom: &dockerapi.ConfigFrom{Network: settings.Name},
		}
		for _, want := range []dockerapi.Network{settings, services} {
			if has(want.Name) || want.Scope == dockerapi.ScopeSwarm && !s.manager {
				continue
			}
			err := p.create(ctx, want)
			if err == nil {
				continue
			}
			// Another manager may have made it meanwhile.
			if there, again := p.engine.Networks(ctx); again == nil && slices.ContainsFunc(there, func(n dockerapi.Network) bool { return n.Name == want.Name }) {
				continue
			}
			problems[want.Name] = fmt.Sprintf("services of the Docker Swarm cannot use network %s: the engine rejects %s: %v", n.Name, want.Name, err)
			break
		}
	}
}

// ingress is the name of Swarm's built-in ingress network, which uses Docker's overlay driver.
const ingress = "ingress"

// checkPort detects a VXLAN port conflict with Docker's overlay driver. Docker does not report one; containers on its
// overlay networks just fail to start. Only Swarm managers know the port.
func (p *Publisher) checkPort(ctx context.Context, there []dockerapi.Network, problems map[string]string) {
	if !slices.ContainsFunc(there, func(n dockerapi.Network) bool { return n.Name == ingress && n.Scope == dockerapi.ScopeSwarm }) {
		return
	}
	port := p.port
	if p.ExclusivePort != nil {
		if port = int(p.ExclusivePort()); port == 0 {
			return
		}
	}
	if info, err := p.engine.Swarm(ctx); err == nil && info.Cluster.DataPathPort == port {
		problems[ingress] = fmt.Sprintf("the Docker Swarm wants UDP port %d for its own overlay networks, and overlayd cannot share it without the feature tunnel-gro, so containers on these networks do not start: turn that feature on (`overlayctl status` says why it is off), set another underlay.port on all hosts, or create the Swarm again with `docker swarm init --data-path-port %d`", port, port+1)
	}
}
