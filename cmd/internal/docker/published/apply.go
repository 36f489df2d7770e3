package published

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

var check = &health.Check{Level: slog.LevelWarn, Message: "a network is not in the Docker engine", Name: "docker"}

// Apply makes the changes, and replaces the problems of the previous call in h.
func (c *Changes) Apply(ctx context.Context, engine dockerapi.Client, h *health.Tracker, log *slog.Logger) {
	failed := c.removeNetworks(ctx, engine)
	for _, n := range c.Create {
		if failed[n.Name] || failed[n.Settings()] {
			continue // its predecessor still exists, or its config-only network has failed
		}
		if problem := create(ctx, engine, n, log); problem != "" {
			failed[n.Name] = true
			c.Problems[n.Name] = problem
		}
	}
	if ctx.Err() == nil {
		c.reportProblems(h)
	}
}

// removeNetworks removes the networks of c.Remove, and those of c.Replace to which no container refers. It returns the names of
// those that may still exist.
func (c *Changes) removeNetworks(ctx context.Context, engine dockerapi.Client) map[string]bool {
	failed := map[string]bool{}
	remove := func(n dockerapi.Network, why string) {
		err := engine.RemoveNetwork(ctx, n.ID)
		failed[n.Name] = err != nil && !dockerapi.IsNotFound(err)
		if _, refused := errors.AsType[dockerapi.Refusal](err); refused && failed[n.Name] {
			c.Problems[n.Name] = fmt.Sprintf("network %s %s: %v", n.Name, why, err)
		}
	}
	for _, n := range c.Remove {
		remove(n, "is gone from the cluster, and the Docker engine still uses it")
	}
	for _, n := range c.Replace {
		if users, err := engine.Users(ctx, &n); err != nil || len(users) > 0 {
			failed[n.Name] = true
			c.Problems[n.Name] = fmt.Sprintf("network %s now differs in its egress setting (--internal) from its Docker network, "+
				"which overlayd replaces once no container refers to it: "+
				"remove or disconnect %s (docker network disconnect %s NAME), stopped ones too",
				n.Name, cmp.Or(strings.Join(users[:min(len(users), 5)], ", "), "its containers"), n.Name)
			continue
		}
		remove(n, "now differs in its egress setting from its Docker network, whose containers must be stopped first")
	}
	return failed
}

// reportProblems replaces this package's problems in h.
func (c *Changes) reportProblems(h *health.Tracker) {
	for _, p := range h.Problems() {
		if p.Check == check && c.Problems[p.Subject] == "" {
			h.SetText(check, p.Subject, "")
		}
	}
	for name, text := range c.Problems {
		h.SetText(check, name, text, "network", name, "reason", text)
	}
}

func create(ctx context.Context, engine dockerapi.Client, n dockerapi.Network, log *slog.Logger) (problem string) {
	err := engine.CreateNetwork(ctx, n)
	if err == nil {
		log.Info("the Docker engine has a new network", "network", n.Name, "driver", cmp.Or(n.Driver, "none"))
		return ""
	}
	name, _, forServices := strings.Cut(n.Name, "_")
	if !forServices {
		return fmt.Sprintf("network %s: the Docker engine rejects it: %v", name, err)
	}
	if engine.Get(ctx, "/networks/"+n.Name, nil) == nil {
		return "" // another manager was faster
	}
	return fmt.Sprintf("services of the Docker Swarm cannot use network %s: the engine rejects %s: %v", name, n.Name, err)
}
