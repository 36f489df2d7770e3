package driver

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

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/subnets"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// ResyncEvery is the longest time between two passes of the reconciler.
const ResyncEvery = 30 * time.Second

// otherSwarmTime is how long a network waits for one of another Swarm with its subnet. That Swarm may just have been dissolved.
const otherSwarmTime = 30 * time.Second

// Config holds the dependencies of Networks.
type Config struct {
	Cluster *controlplane.Node
	Agent   *agent.Agent
	Subnets *subnets.Surveyor
	// ClampBridge lowers the MSS of the connections through a bridge.
	ClampBridge func(device string)
	// Wake makes the reconciler list the engine's networks.
	Wake func()
	Log  *slog.Logger
}

// Networks adds the networks that Docker has created to the cluster. The reconciler calls it, because Docker does not pass a
// network's name to the driver. The driver waits for the result.
type Networks struct {
	Config

	mu       sync.Mutex
	assigned map[string]adoption  // by Docker's ID: networks that wait for the cluster
	waiting  map[string]time.Time // by Docker's ID: since when a network waits for its predecessor
	arrivals map[string]arrival   // by Docker's ID: new networks in bridge mode that have had no container yet
	copies   map[string]string    // original network ID by the ID of its copy
	bridge   string               // device of Docker's gateway bridge; "" = not known
}

// NewNetworks returns a Networks that knows no network yet.
func NewNetworks(cfg Config) *Networks {
	return &Networks{Config: cfg, assigned: map[string]adoption{}, waiting: map[string]time.Time{}, arrivals: map[string]arrival{}}
}

var errUpgrade = errors.New("networks that Docker creates need a finished upgrade: " +
	"run `overlayctl cluster finish-upgrade` when all nodes run 0.3.0 or later")

// adoption is the last attempt to create a cluster network.
type adoption struct {
	at  time.Time
	err error
}

// CreatedFrom returns the cluster's network for the ID of a Docker network, or nil.
func CreatedFrom(all []*statev1.Network, id string) *statev1.Network {
	if i := slices.IndexFunc(all, func(n *statev1.Network) bool { return n.Docker != nil && n.Docker.Id == id }); i >= 0 {
		return all[i]
	}
	return nil
}

// Remember caches data for the driver, which must not call the engine.
func (p *Networks) Remember(known []*statev1.Network, there []dockerapi.Network) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.assigned, func(_ string, a adoption) bool { return time.Since(a.at) > 2*ResyncEvery })
	maps.DeleteFunc(p.arrivals, func(_ string, a arrival) bool { return time.Since(a.accepted) > ResyncEvery })
	p.copies = map[string]string{}
	for _, n := range there {
		if origin := n.Labels[LabelOrigin]; CreatedFrom(known, origin) != nil {
			p.copies[n.ID] = origin
		}
		if n.Name == dockerapi.GatewayBridge {
			p.bridge = n.Bridge()
		}
	}
}

// Clamp lowers the MSS on the bridge by which Docker's containers leave the host. Its MTU is 1500 whatever the uplink has.
func (p *Networks) Clamp() {
	p.mu.Lock()
	device := cmp.Or(p.bridge, dockerapi.GatewayBridge)
	p.mu.Unlock()
	p.ClampBridge(device)
}

// Note records the result of an adoption for the driver, and returns it.
func (p *Networks) Note(id string, err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.assigned[id] = adoption{time.Now(), err}
	return err
}

// Adopt creates the cluster's network. swarm is the ID of the Swarm that has the Docker network, or "".
func (p *Networks) Adopt(ctx context.Context, n *dockerapi.Network, swarm string) error {
	t := p.Cluster.Tables()
	create, err := settingsOf(n, t.Settings())
	if err != nil {
		return err
	}
	create.Docker, err = originOf(n, swarm)
	if err != nil {
		return err
	}
	if err := p.Cluster.Fresh(ctx); err != nil || CreatedFrom(t.Networks(), OriginID(n)) != nil {
		return err
	}
	if t.Rules() < convert.ServiceRules {
		return errUpgrade
	}
	if swarm == "" && slices.ContainsFunc(t.Networks(), func(o *statev1.Network) bool {
		return o.Docker.GetSwarm() == "" && cmp.Or(o.Docker.GetName(), o.Name) == n.Name
	}) {
		return errors.New("another host has created a network of this name first: " +
			"remove this one (docker compose down, or docker network rm), and the other appears here; " +
			"to change its settings, remove it on all hosts first")
	}
	command := &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: create}}
	if swarm != "" {
		p.removePredecessors(ctx, n, swarm)
	}
	overlap := Conflict(t, n.Subnets())
	if overlap != nil && swarm == "" {
		return overlap
	}
	raise := clusterversion.Raise{From: t.Rules(), To: t.VersionFor(command)}
	if raise.To > raise.From {
		if old := awaited(t.Networks(), n.Subnets(), swarm, p.waited(n.ID)); old != nil {
			raise.To = state.RulesVersion // as finish-upgrade does
			return fmt.Errorf("the previous network with its subnet is still in use: "+
				"wait for the containers in `overlayctl endpoint ls %s` "+
				"to stop; `overlayctl cluster finish-upgrade` allows both networks at once, but then %s", old.Name, raise.Effect())
		}
	}
	create.Name = nameFor(create.Docker, func(name string) bool { return t.NetworkByName(name) != nil })
	if err := Propose(ctx, p.Cluster, command); err != nil && overlap != nil {
		return fmt.Errorf("%w; to keep the subnet, %w", overlap, err)
	} else if err != nil {
		return err
	}
	if overlap != nil {
		p.Log.Info("the tasks of a network cannot reach other users of its subnet", "network", create.Name, "reason", overlap)
	}
	p.Log.Info("created a network for Docker", "network", create.Name, "docker", n.Name, "subnets", create.Subnets)
	return nil
}

// removePredecessors removes the unused networks of former Swarms that overlap n, because a new Swarm assigns their subnets again.
func (p *Networks) removePredecessors(ctx context.Context, n *dockerapi.Network, swarm string) {
	for _, o := range swarmNetworksOver(p.Cluster.Tables().Networks(), n.Subnets()) {
		if o.Docker.Swarm != swarm && time.Since(o.Created.AsTime()) > ResyncEvery {
			_ = p.Remove(ctx, o) // it stays while it has containers
		}
	}
}

// awaited returns the network for whose removal a new network of a Swarm waits, because having both would raise the cluster
// version. It returns nil if there is none.
func awaited(all []*statev1.Network, subnets []netip.Prefix, swarm string, waited time.Duration) *statev1.Network {
	for _, o := range swarmNetworksOver(all, subnets) {
		// A Swarm assigns a subnet again only after the removal of its network. That one goes with its last task, however late.
		if o.Docker.Swarm == swarm || waited < otherSwarmTime {
			return o
		}
	}
	return nil
}

// swarmNetworksOver returns the networks of any Swarm that overlap some subnets.
func swarmNetworksOver(all []*statev1.Network, subnets []netip.Prefix) (out []*statev1.Network) {
	overlaps := func(p netip.Prefix) bool { return slices.ContainsFunc(subnets, p.Overlaps) }
	for _, o := range all {
		if o.Docker.GetSwarm() != "" && slices.ContainsFunc(convert.Prefixes(o.Subnets), overlaps) {
			out = append(out, o)
		}
	}
	return out
}

// waited returns the time since its first call for a Docker network.
func (p *Networks) waited(id string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.waiting, func(_ string, since time.Time) bool { return time.Since(since) > time.Hour })
	p.waiting[id] = cmp.Or(p.waiting[id], time.Now())
	return time.Since(p.waiting[id])
}

// Remove fails while a container is on the network.
func (p *Networks) Remove(ctx context.Context, n *statev1.Network) error {
	if slices.ContainsFunc(p.Cluster.Tables().Endpoints(n.Id, ""), func(e *statev1.Endpoint) bool { return !endpoint.Idle(e) }) {
		return errors.New("it has containers") // a refusal would grow the Raft log
	}
	return Propose(ctx, p.Cluster, &statev1.Command{Kind: &statev1.Command_RemoveNetwork{RemoveNetwork: &statev1.RemoveNetwork{Id: n.Id}}})
}

// Propose returns a refusal without the name of its field, which means nothing to a user of Docker.
func Propose(ctx context.Context, cluster *controlplane.Node, command *statev1.Command) error {
	_, err := cluster.Propose(ctx, command)
	if r, refused := errors.AsType[controlplane.Refusal](err); refused {
		return errors.New(r.Message)
	}
	return err
}
