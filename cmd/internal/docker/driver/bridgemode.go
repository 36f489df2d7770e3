package driver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/subnets"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/loop"
)

// A network in bridge mode needs an interface on every Docker host. So its subnet has to suit all of them, and its first container waits
// until they have the network. Otherwise `docker compose up` on the next host could create a second network of that name.

// arrivalTime is how long the first container of a network waits for the other engines.
const arrivalTime = 5 * time.Second

// arrival lists the other hosts that are about to get a new network.
type arrival struct {
	accepted time.Time
	hosts    []subnets.Host
}

// acceptBridgeMode checks a new network with all hosts.
func (p *Networks) acceptBridgeMode(ctx context.Context, n *dockerapi.Network) error {
	survey, err := p.Subnets.Ask(ctx, n.Subnets())
	if err != nil {
		return err
	}
	t := p.Cluster.Tables()
	if subnet, overlap := overlapInCluster(t, n.Subnets()); overlap != nil {
		return fmt.Errorf("%w: %s", overlap, survey.Fix(subnet))
	}
	if err := survey.Check(n.Subnets()); err != nil {
		return err
	}
	// The adoption raises the cluster version, but its error would reach the user only with the first container.
	if t.Rules() < convert.BridgeModeRules && len(survey.Unknown) > 0 {
		return fmt.Errorf("the first network with %s=%s needs overlayd 0.7.0 on all nodes, "+
			"and these are down or run an older release: %s; start or upgrade them, or remove them with `overlayctl node rm`",
			optionMode, modeBridge, agent.FirstOf(survey.Unknown, 5))
	}
	if len(survey.Unknown) > 0 {
		p.Log.Warn("some hosts have not checked the subnet of a new network",
			"subnets", n.Subnets(), "peers", agent.FirstOf(survey.Unknown, 5))
	}
	others := slices.DeleteFunc(survey.Hosts[1:], func(h subnets.Host) bool { return !h.EngineRuns })
	p.mu.Lock()
	defer p.mu.Unlock()
	p.arrivals[n.ID] = arrival{time.Now(), others}
	return nil
}

// awaitArrival returns when the other engines have a new network, or after arrivalTime. A host takes its address only after its engine
// has the network. id is Docker's, and network is the cluster's.
func (p *Networks) awaitArrival(ctx context.Context, id, network string) {
	p.mu.Lock()
	missing := slices.Clone(p.arrivals[id].hosts)
	p.mu.Unlock()
	if len(missing) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, arrivalTime)
	defer cancel()
	loop.Until(ctx, 10*time.Millisecond, func() bool {
		missing = slices.DeleteFunc(missing, func(h subnets.Host) bool {
			return slices.ContainsFunc(p.Cluster.Tables().Endpoints(network, h.ID), (*statev1.Endpoint).GetHost)
		})
		return len(missing) == 0
	})
	p.mu.Lock()
	delete(p.arrivals, id)
	p.mu.Unlock()
	if len(missing) > 0 {
		p.Log.Warn("a new network has not reached all Docker engines yet",
			"network", p.Cluster.Tables().Network(network).GetName(), "peer", missing[0].Name, "peers", len(missing))
	}
}
