package dockersync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/convert"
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
	role *role

	mu       sync.Mutex
	assigned map[string]adoption // by Docker's ID: networks that wait for the cluster
	copies   map[string]string   // original network ID by the ID of its copy
	bridge   string              // device of Docker's gateway bridge; "" = not known
}

var errUpgrade = errors.New("networks that Docker creates need a finished upgrade: run `overlayctl cluster finish-upgrade` when all nodes run this release")

// adoption is the last attempt to create a cluster network.
type adoption struct {
	at  time.Time
	err error
}

// createdFrom returns the cluster's network for the ID of a Docker network, or nil.
func createdFrom(all []*statev1.Network, id string) *statev1.Network {
	if i := slices.IndexFunc(all, func(n *statev1.Network) bool { return n.Docker != nil && n.Docker.Id == id }); i >= 0 {
		return all[i]
	}
	return nil
}

func (p *networks) reconcile(ctx context.Context) error {
	known := p.Cluster.Tables().Networks() // before the engine's list, so that each of them is older than that
	there, err := p.Engine.Networks(ctx)
	if err != nil {
		return errNoEngine
	}
	p.remember(known, there)
	errs := []error{p.reconcileSwarm(ctx, known, there)}
	fail := func(name string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("the Docker network %s: %w", name, err))
		}
	}
	for i := range there {
		n := &there[i]
		switch {
		case createdFrom(known, originID(n)) != nil, len(n.Subnets()) == 0:
		case n.Driver == p.Driver && n.Labels[labelOrigin] != "":
			fail(n.Name, p.retireCopy(ctx, n))
		case n.Driver == p.Driver && n.IPAM.Driver != p.Driver && n.IPAM.Driver != docker.SwarmDriver:
			fail(n.Name, p.note(n.ID, p.adopt(ctx, n, "")))
		case n.Driver == docker.SwarmDriver && n.IPAM.Driver != n.Driver && n.IPAM.Driver != p.Driver:
			fail(n.Name, p.note(n.ID, fmt.Errorf("the driver %s creates no networks: use the driver %s", n.Driver, dockerapi.StackDriver)))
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
		p.clamp()
	}
	return errors.Join(errs...)
}

// remember caches data for the driver, which must not call the engine.
func (p *networks) remember(known []*statev1.Network, there []dockerapi.Network) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.assigned, func(_ string, a adoption) bool { return time.Since(a.at) > 2*resyncEvery })
	p.copies = map[string]string{}
	for _, n := range there {
		if origin := n.Labels[labelOrigin]; createdFrom(known, origin) != nil {
			p.copies[n.ID] = origin
		}
		if n.Name == dockerapi.GatewayBridge {
			p.bridge = cmp.Or(n.Options[dockerapi.BridgeOption], "br-"+n.ID[:min(12, len(n.ID))])
		}
	}
}

// clamp lowers the MSS on the bridge by which Docker's containers leave the host. Its MTU is 1500 whatever the uplink has.
func (p *networks) clamp() {
	p.mu.Lock()
	device := cmp.Or(p.bridge, dockerapi.GatewayBridge)
	p.mu.Unlock()
	p.Clamp(device)
}

func (p *networks) note(id string, err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.assigned[id] = adoption{time.Now(), err}
	return err
}

// adopt creates the cluster's network. swarm is the ID of the Swarm that has the Docker network, or "".
func (p *networks) adopt(ctx context.Context, n *dockerapi.Network, swarm string) error {
	create, err := settingsOf(n)
	if err != nil {
		return err
	}
	if create.Docker, err = originOf(n, swarm); err != nil {
		return err
	}
	t := p.Cluster.Tables()
	if err := p.Cluster.Fresh(ctx); err != nil || createdFrom(t.Networks(), originID(n)) != nil {
		return err
	}
	if t.Rules() < convert.ServiceRules {
		return errUpgrade
	}
	if swarm == "" && slices.ContainsFunc(t.Networks(), func(o *statev1.Network) bool {
		return o.Docker.GetSwarm() == "" && cmp.Or(o.Docker.GetName(), o.Name) == n.Name
	}) {
		return errors.New("another host has created a network of this name first: remove this one (docker compose down, or docker network rm), and the other appears here; to change its settings, remove it on all hosts first")
	}
	for _, o := range t.Networks() { // a new Swarm assigns the subnets of its predecessor again
		if former := o.Docker.GetSwarm(); swarm != "" && former != "" && former != swarm && slices.ContainsFunc(n.Subnets(), convert.IPv4Subnet(o).Overlaps) && time.Since(o.Created.AsTime()) > resyncEvery {
			_ = p.remove(ctx, o) // one with containers stays, and is a conflict
		}
	}
	if err := conflict(t, n.Subnets()); err != nil {
		return err
	}
	create.Name = nameFor(create.Docker, func(name string) bool { return t.NetworkByName(name) != nil })
	if err := p.propose(ctx, &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: create}}); err != nil {
		return err
	}
	p.Log.Info("created a network for Docker", "network", create.Name, "docker", n.Name, "subnets", create.Subnets)
	return nil
}

// retireCopy removes the copy of a network that has left the cluster. If stopped containers need it, the network comes back.
func (p *networks) retireCopy(ctx context.Context, n *dockerapi.Network) error {
	users, err := p.Engine.Users(ctx, n)
	if err != nil {
		return err
	}
	if len(users) > 0 {
		return p.adopt(ctx, n, "")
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
	return p.Engine.CreateNetwork(ctx, copyOf(n, p.Driver))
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
		if p.remove(ctx, n) != nil { // its tasks are still stopping
			p.again = 2 * retryAfter
		}
	}
	for i := range ours {
		if createdFrom(known, ours[i].ID) != nil {
			continue
		}
		if failed := p.adopt(ctx, &ours[i], swarm.Cluster.ID); failed != nil {
			err = errors.Join(err, fmt.Errorf("the Docker network %s: %w", ours[i].Name, failed))
		}
	}
	return err
}

// remove fails while a container is on the network.
func (p *networks) remove(ctx context.Context, n *statev1.Network) error {
	if slices.ContainsFunc(p.Cluster.Tables().Endpoints(n.Id, ""), func(e *statev1.Endpoint) bool { return !endpoint.Idle(e) }) {
		return errors.New("it has containers") // a refusal would grow the Raft log
	}
	return p.propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveNetwork{RemoveNetwork: &statev1.RemoveNetwork{Id: n.Id}}})
}
