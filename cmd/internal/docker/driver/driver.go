package driver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/apiserver/service"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/cmd/internal/docker/plugin"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link"
)

// adoptTime is how long a call of the driver waits for the cluster's network.
const adoptTime = 10 * time.Second

// Driver is the network driver's view of the cluster. It lets Docker create networks.
type Driver struct {
	service.Containers
	networks  *Networks
	reconnect loop.Signal
}

// New returns the plugin.Cluster for the plugin. It notifies reconnect when a call shows that the engine runs.
func New(s *service.Service, networks *Networks, reconnect loop.Signal) Driver {
	return Driver{service.Containers{Service: s}, networks, reconnect}
}

func (d Driver) tables() *state.Replica { return d.networks.Cluster.Tables() }

// Connect also prepares the container's first connection: the MSS clamp, and from Docker 28 on its services and DNS.
func (d Driver) Connect(ctx context.Context, id, device, netns string) (netip.Addr, error) {
	d.reconnect.Notify()
	if d.tables().Network(d.networks.Agent.Provisional.Endpoint(id).GetNetwork()).GetWayOut() {
		d.networks.Clamp()
	}
	resolver, err := d.Containers.Connect(ctx, id, device, netns)
	if a := d.networks.Agent; err == nil {
		a.Balance(ctx, netns)
		a.DNS.Fronts.Wait(ctx, netns)
	}
	return resolver, err
}

// GroupRoutes gives each route to the container's first network that wants it.
func (d Driver) GroupRoutes(id, netns string) (routes []netip.Prefix) {
	if d.isFirst(id, netns, routesMulticast) {
		routes = append(routes, netip.MustParsePrefix("224.0.0.0/4"))
	}
	if d.isFirst(id, netns, routesBroadcast) {
		routes = append(routes, netip.MustParsePrefix("255.255.255.255/32"))
	}
	return routes
}

// isFirst reports whether an endpoint is its container's only one on the networks that wants selects.
func (d Driver) isFirst(id, netns string, wants func(*statev1.Network) bool) bool {
	takes := false
	for _, r := range d.networks.Agent.Table.All() {
		if !r.Handover || r.Vacated() || r.NetNS != netns || !wants(d.tables().Network(r.Network)) {
			continue
		}
		if r.ID != id && r.Key != id {
			return false
		}
		takes = true
	}
	return takes
}

// AcceptNetwork refuses what the cluster would refuse, because only the errors of the driver reach the user.
func (d Driver) AcceptNetwork(ctx context.Context, n *dockerapi.Network) error {
	if _, err := settingsOf(n, d.tables().Settings()); err != nil {
		return err
	}
	if d.tables().Rules() < convert.ServiceRules {
		return errUpgrade
	}
	d.reconnect.Notify()
	if n.Options[dockerapi.StackOption] != "" {
		if id, _ := d.await(ctx, n.ID); id != "" {
			return nil
		}
		if old := swarmNetworksOver(d.tables().Networks(), n.Subnets()); len(old) > 0 {
			return fmt.Errorf("this network is not in the cluster yet, and the earlier network %s still has its subnet: "+
				"wait for the old tasks to stop, or run `overlayctl doctor` on a manager", old[0].Docker.Name)
		}
		err := errors.New("no Swarm manager has added this network to the cluster: " +
			"run `overlayctl docker setup` and `overlayctl doctor` on a manager")
		if overlap := Conflict(d.tables(), n.Subnets()); overlap != nil {
			return fmt.Errorf("%w; also, %w", err, overlap)
		}
		return err
	}
	if err := d.networks.Cluster.Fresh(ctx); err != nil {
		return fmt.Errorf("a new network needs the managers of the cluster: %s", convert.ErrorText(convert.APIError(err)))
	}
	if wantsBridgeMode(n) {
		if err := d.networks.acceptBridgeMode(ctx, n); err != nil {
			return err
		}
	} else if err := Conflict(d.tables(), n.Subnets()); err != nil {
		return fmt.Errorf("%w; for a second name of an existing network, add --ipam-driver overlayd", err)
	}
	return d.networks.Note(n.ID, nil)
}

// await returns the ID of the cluster's network for a Docker network, or why there is none.
func (d Driver) await(ctx context.Context, id string) (network string, err error) {
	ctx, cancel := context.WithTimeout(ctx, adoptTime)
	defer cancel()
	p, start := d.networks, time.Now()
	p.Wake()
	loop.Until(ctx, 20*time.Millisecond, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		network = CreatedFrom(d.tables().Networks(), id).GetId()
		if network == "" && p.assigned[id].at.After(start) {
			err = p.assigned[id].err
		}
		return network != "" || err != nil
	})
	if network == "" && err == nil {
		err = errors.New("the cluster does not have this network yet: see `overlayctl doctor`, and try again")
	}
	return network, err
}

// AssignedNetwork returns the ID of the cluster's network if Docker assigns the addresses on this engine, and otherwise "".
func (d Driver) AssignedNetwork(ctx context.Context, id string) (network string, err error) {
	d.networks.mu.Lock()
	_, waiting := d.networks.assigned[id]
	d.networks.mu.Unlock()
	network = CreatedFrom(d.tables().Networks(), id).GetId()
	if network == "" && waiting {
		network, err = d.await(ctx, id)
	}
	if network != "" {
		d.networks.awaitArrival(ctx, id, network)
	}
	return network, err
}

// LeaseAssigned adds an endpoint whose addresses Docker has assigned.
func (d Driver) LeaseAssigned(ctx context.Context, network string, ips []netip.Addr, mac string) (plugin.Endpoint, error) {
	return service.LeaseAssigned(ctx, d.Containers, network, ips, mac)
}

// AssignedEndpoint returns the ID of an endpoint whose addresses Docker has assigned, and otherwise "".
func (d Driver) AssignedEndpoint(network, id, device string) string {
	n := CreatedFrom(d.tables().Networks(), network)
	if n == nil {
		return ""
	}
	for _, r := range d.networks.Agent.Table.On(n.Id) {
		sameDevice := id == "" && r.Handover && link.IsHere(device, r.MAC)
		sameKey := id != "" && r.Key == id // the endpoint got another ID at its registration
		if sameDevice || sameKey {
			return r.ID
		}
	}
	return id
}

// NetworkDeleted removes the cluster's network unless it has containers. Otherwise this engine gets a new copy.
func (d Driver) NetworkDeleted(ctx context.Context, id string) {
	p := d.networks
	p.mu.Lock()
	id = cmp.Or(p.copies[id], id)
	p.mu.Unlock()
	if n := CreatedFrom(d.tables().Networks(), id); n != nil && n.Docker.Swarm == "" {
		_ = p.Cluster.Fresh(ctx) // another host may just have removed its containers; remove reports a failure
		if err := p.Remove(ctx, n); err != nil {
			p.Log.Debug("a network stays in the cluster", "network", n.Name, "reason", err)
		}
	}
}
