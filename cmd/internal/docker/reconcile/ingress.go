package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/balancer"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/driver"
	"github.com/overlayd/overlayd/cmd/internal/inventory"
	"github.com/overlayd/overlayd/cmd/internal/service"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/vtep/link"
)

var ingressCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot attach to the ingress network", Name: "swarm_ingress", Loss: true}

// ingress attaches this host to the ingress network while it is in a Swarm that publishes ports, and with it the tasks of
// those services. Docker's own ingress network takes no other driver, and a host cannot get an address on a stack's network.
type ingress struct {
	part
	local *inventory.Inventory
	role  *role
}

func ingressNetwork(t *state.Replica) *statev1.Network {
	all := t.Networks()
	if i := slices.IndexFunc(all, (*statev1.Network).GetIngress); i >= 0 {
		return all[i]
	}
	return nil
}

// ensureIngress returns the ID of the ingress network, which it creates if there is none. The subnet is far from those that a
// Swarm assigns, from 10.0.0.0 upward, and below the 10.255.0.0/16 of older Swarms.
func ensureIngress(ctx context.Context, c *Config) (string, error) {
	t := c.Cluster.Tables()
	err := errors.New("no subnet in 10.0.0.0/8 is free")
	for second := byte(254); second >= 240 && ingressNetwork(t) == nil; second-- {
		subnet := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, second, 240}), 20)
		if link.ShadowedRoute(subnet, "") == "" && driver.Conflict(t, []netip.Prefix{subnet}) == nil {
			create := &statev1.CreateNetwork{Name: "swarm-ingress", Subnets: []string{subnet.String()}, WayOut: true, Ingress: true}
			err = driver.Propose(ctx, c.Cluster, &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: create}})
			break
		}
	}
	if n := ingressNetwork(t); n != nil {
		return n.Id, nil
	}
	return "", fmt.Errorf("published ports have no ingress network: %v: run `overlayctl network create NAME --ingress --subnet SUBNET`", err)
}

func (p *ingress) reconcile(ctx context.Context) (err error) {
	n := ingressNetwork(p.Cluster.Tables())
	running, listed := p.local.Containers()
	if n == nil {
		return nil
	}
	want := map[string]*statev1.Container{} // by the path of the namespace
	for _, c := range running {
		if c.Task != "" && len(p.Agent.Catalog.Named(n, c.Service)) > 0 {
			want[c.Sandbox] = describe(&c, c.Service)
		}
	}
	attached := map[string]string{}
	for _, r := range p.Agent.Table.On(n.Id) {
		switch {
		case r.Interface != balancer.IngressInterface, r.Vacated():
		case want[r.NetNS] != nil:
			attached[r.NetNS] = r.ID
		case !listed.IsZero():
			err = errors.Join(err, service.Containers{Service: p.Service}.Remove(ctx, r.ID))
		}
	}
	for netns, c := range want {
		if failed := p.attach(ctx, n, attached[netns], netns, c); failed != nil {
			err = errors.Join(err, fmt.Errorf("published ports do not reach task %s: %s", c.Name, convert.ErrorText(failed)))
		}
	}
	return errors.Join(err, p.reconcileGateway(ctx, n))
}

// attach updates the endpoint of a task, which it adds if id is "". The task is unready until its ports are open.
func (p *ingress) attach(ctx context.Context, n *statev1.Network, id, netns string, c *statev1.Container) error {
	t := p.Agent.Provisional
	if id == "" {
		res, err := p.Service.AddEndpoint(ctx, &overlaydv1.AddEndpointRequest{Network: n.Id, Netns: netns, Interface: balancer.IngressInterface})
		if err != nil {
			return err
		}
		id = res.Endpoint.Id
	}
	if e := t.Endpoint(id); e != nil && e.Container == nil {
		starting := proto.CloneOf(c)
		starting.Unready = true
		if err := p.report(ctx, e, nil, starting); err != nil {
			return err
		}
		p.Agent.Balance(ctx, netns)
	}
	if e := t.Endpoint(id); e != nil {
		return p.report(ctx, e, nil, c)
	}
	return nil // the agent registers it again
}

// reconcileGateway leases or releases the interface by which this host forwards published ports.
func (p *ingress) reconcileGateway(ctx context.Context, n *statev1.Network) error {
	if slices.Contains(p.Agent.Catalog.Networks(), n.Id) {
		swarm, err := p.role.get(ctx)
		if err != nil {
			return err
		}
		if swarm.Member() {
			return p.Agent.IPAM.LeaseGateway(ctx, n)
		}
	}
	self, _ := p.Cluster.Self()
	if own := p.Cluster.Tables().Endpoints(n.Id, self); len(own) == 1 && own[0].Host {
		return p.Agent.IPAM.Delete(ctx, own[0].Id)
	}
	return nil
}
