package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/endpoint"
	"github.com/overlayd/overlayd/cmd/overlayd/docker"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

var networksCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot reconcile a network that Docker has created", Name: "docker_network", Loss: true}

// networks creates a cluster network for each Docker network whose addresses Docker assigns. The driver call cannot do
// this, because Docker does not pass it the network's name.
//
// A Swarm brings its networks to the other nodes. The network of a single engine is copied to all others. It stays in the
// cluster until it is removed on an engine while neither the original nor any container needs it.
type networks struct {
	part
	role    *role
	adopted *driver.Networks
}

func (p *networks) reconcile(ctx context.Context) error {
	known := p.Cluster.Tables().Networks() // before the engine's list, so that each of them is older than that
	there, err := p.Engine.Networks(ctx)
	if err != nil {
		return errNoEngine
	}
	p.adopted.Remember(known, there)
	errs := []error{p.reconcileSwarm(ctx, known, there)}
	fail := func(name string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("the Docker network %s: %w", name, err))
		}
	}
	for i := range there {
		n := &there[i]
		switch {
		case driver.CreatedFrom(known, driver.OriginID(n)) != nil, len(n.Subnets()) == 0:
		case n.Driver == p.Driver && n.Labels[driver.LabelOrigin] != "":
			fail(n.Name, p.retireCopy(ctx, n))
		case n.Driver == p.Driver && n.IPAM.Driver != p.Driver && n.IPAM.Driver != docker.SwarmDriver:
			fail(n.Name, p.adopted.Note(n.ID, p.adopted.Adopt(ctx, n, "")))
		case n.Driver == docker.SwarmDriver && n.IPAM.Driver != n.Driver && n.IPAM.Driver != p.Driver:
			fail(n.Name, p.adopted.Note(n.ID, fmt.Errorf("the driver %s creates no networks: use the driver %s", n.Driver, dockerapi.StackDriver)))
		}
	}
	var reserved []netip.Prefix
	for _, n := range known {
		if n.Docker != nil && n.Docker.Swarm == "" {
			reserved = append(reserved, convert.IPv4Subnet(n))
		}
	}
	errs = append(errs, ruleset.Reserve(reserved))
	for _, n := range known {
		if n.Docker != nil && n.Docker.Swarm == "" {
			fail(n.Docker.Name, p.ensureCopy(ctx, n, there))
		}
	}
	if slices.ContainsFunc(p.Agent.Table.All(), func(r *endpoint.Record) bool { return r.Handover && p.Cluster.Tables().Network(r.Network).GetWayOut() }) {
		p.adopted.Clamp()
	}
	return errors.Join(errs...)
}

// retireCopy removes the copy of a network that has left the cluster. If stopped containers need it, the network comes back.
func (p *networks) retireCopy(ctx context.Context, n *dockerapi.Network) error {
	users, err := p.Engine.Users(ctx, n)
	if err != nil {
		return err
	}
	if len(users) > 0 {
		return p.adopted.Adopt(ctx, n, "")
	}
	return p.Engine.RemoveNetwork(ctx, n.ID)
}

func (p *networks) ensureCopy(ctx context.Context, n *statev1.Network, there []dockerapi.Network) error {
	present := false
	for i := range there {
		switch o := &there[i]; {
		case o.Name == dockerapi.GatewayBridge && n.WayOut && slices.ContainsFunc(o.Subnets(), convert.IPv4Subnet(n).Overlaps):
			return fmt.Errorf("its subnet %v overlaps with %s on this host: create it again with another --subnet", convert.IPv4Subnet(n), o.Name)
		case o.Name == n.Docker.Name && o.Driver != p.Driver:
			return fmt.Errorf("this engine has another network of that name, with the driver %s: remove that one (docker compose down, or docker network rm)", o.Driver)
		case o.Name == n.Docker.Name:
			present = true
		}
	}
	if present || p.Cluster.Tables().Network(n.Id) == nil {
		return nil
	}
	return p.Engine.CreateNetwork(ctx, driver.CopyOf(n, p.Driver))
}

// reconcileSwarm follows the networks of a Swarm. Only its managers list all of them.
func (p *networks) reconcileSwarm(ctx context.Context, known []*statev1.Network, there []dockerapi.Network) (err error) {
	ours := slices.DeleteFunc(slices.Clone(there), func(n dockerapi.Network) bool { return n.Driver != dockerapi.StackDriver || len(n.Subnets()) == 0 })
	if len(ours) == 0 && !slices.ContainsFunc(known, func(n *statev1.Network) bool { return n.Docker.GetSwarm() != "" }) {
		return nil
	}
	swarm, err := p.role.get(ctx)
	if err != nil || !swarm.ControlAvailable {
		return err
	}
	for _, n := range known {
		if n.Docker.GetSwarm() != swarm.Cluster.ID || slices.ContainsFunc(ours, func(o dockerapi.Network) bool { return o.ID == n.Docker.Id }) {
			continue
		}
		// The list lacks the Swarm's networks while it has no leader. This request fails then.
		if p.Engine.Get(ctx, "/swarm", nil) != nil || !dockerapi.IsNotFound(p.Engine.Get(ctx, "/networks/"+n.Docker.Id, nil)) {
			return errNoEngine
		}
		if p.adopted.Remove(ctx, n) != nil { // its tasks are still stopping
			p.again = 2 * retryAfter
		}
	}
	for i := range ours {
		if driver.CreatedFrom(known, ours[i].ID) != nil {
			continue
		}
		if failed := p.adopted.Adopt(ctx, &ours[i], swarm.Cluster.ID); failed != nil {
			err = errors.Join(err, fmt.Errorf("the Docker network %s: %w", ours[i].Name, failed))
		}
	}
	return err
}
