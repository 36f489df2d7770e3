package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/inventory"
	"github.com/overlayd/overlayd/cmd/internal/service"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/health"
)

var (
	namesCheck    = &health.Check{Level: slog.LevelWarn, Message: "containers of other hosts do not find those of Docker by name"}
	unusableCheck = &health.Check{
		Level: slog.LevelWarn, Message: "other hosts cannot resolve some names of Docker containers", Name: "docker_names",
		Remedy: "give a container at most 32 names on a network, of letters, digits, hyphens and underscores, with at most 63 between two dots",
	}
)

// names gives each endpoint of the engine the names and the health of its container.
type names struct {
	part
	local *inventory.Inventory
}

func (n *names) reconcile(ctx context.Context) (err error) {
	running, listed := n.local.Containers()
	bySandbox := map[string]inventory.Container{}
	for _, c := range running {
		if len(c.Networks) > 0 {
			bySandbox[c.Sandbox] = c
		}
	}
	var unusable []string
	for _, r := range n.Agent.Table.All() {
		e := n.Agent.Provisional.Endpoint(r.ID)
		if !r.Handover || r.Vacated() || e == nil {
			continue
		}
		var at inventory.Attachment
		c, want := bySandbox[r.NetNS], proto.CloneOf(e.Container)
		if i := slices.IndexFunc(c.Networks, func(at inventory.Attachment) bool { return slices.Contains(e.Ips, at.IP.String()) }); i >= 0 {
			at, want = c.Networks[i], describe(&c, c.Networks[i].Services...)
		} else if listed.IsZero() {
			continue
		} else if want != nil {
			want.Unready = true // it has ended, perhaps in a power cut
		}
		unusable = append(unusable, at.Unusable...)
		if failed := n.report(ctx, e, at.Aliases, want); failed != nil {
			err = errors.Join(err, fmt.Errorf("container %s: %w", want.GetName(), failed))
		}
	}
	var problem error
	if len(unusable) > 0 {
		problem = fmt.Errorf("other hosts cannot resolve these names of Docker containers: %q", agent.FirstOf(unusable, 5))
	}
	n.Agent.Health.Set(unusableCheck, "", problem)
	return errors.Join(err, n.deleteEnded(ctx))
}

// deleteEnded deletes the endpoints of containers that this host no longer has. A restored backup brings them back as replicas.
func (n *names) deleteEnded(ctx context.Context) error {
	for id, e := range n.Agent.Detached() {
		if e.Container.GetName() == "" || n.Agent.Table.Get(id) != nil {
			continue
		}
		if err := n.Cluster.Sole(ctx); err != nil { // a clone must leave the original's endpoints alone
			return err
		}
		if err := n.Agent.IPAM.Delete(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

func describe(c *inventory.Container, services ...string) *statev1.Container {
	const maxName = 255
	return &statev1.Container{Name: c.Name[:min(len(c.Name), maxName)], Task: c.Task, Services: services, Unready: c.Unready}
}

// report updates an endpoint as far as the cluster's version allows. Starting a container must not finish an upgrade.
func (c *Config) report(ctx context.Context, e *statev1.Endpoint, aliases []string, container *statev1.Container) error {
	if c.Agent.Provisional.Describe(e.Id, aliases, container) { // there was no leader when it started
		return nil
	}
	if c.Cluster.Tables().Rules() < convert.ServiceRules {
		if aliases = slices.DeleteFunc(slices.Clone(aliases), func(s string) bool { return strings.Contains(s, ".") }); slices.Equal(aliases, e.Aliases) {
			return nil
		}
		return service.Containers{Service: c.Service}.SetNames(ctx, e.Id, aliases)
	}
	if slices.Equal(aliases, e.Aliases) && proto.Equal(container, e.Container) {
		return nil
	}
	update := &statev1.UpdateEndpoint{Id: e.Id, Aliases: &statev1.Aliases{Names: aliases}, Container: container}
	return driver.Propose(ctx, c.Cluster, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}})
}
