package docker

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/inventory"
	"github.com/overlayd/overlayd/internal/loop"
)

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
