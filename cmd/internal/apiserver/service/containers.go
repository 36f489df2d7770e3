package service

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/directory"
	docker "github.com/overlayd/overlayd/cmd/internal/docker/plugin"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/loop"
)

// vacateTime is how long a container waits for a requested address that another container of the same engine still
// holds.
const vacateTime = 2 * time.Second

// Containers adapts a Service for the local Docker engine.
type Containers struct{ *Service }

var _ docker.Cluster = Containers{}

// Networks returns the networks that this node knows of. The plugin takes the first one with a subnet, so those of Swarms,
// which may overlap others, come last.
func (c Containers) Networks() ([]docker.Network, error) {
	if self, _ := c.cp.Self(); self == "" {
		return nil, plain(api.ErrNotMember())
	}
	t := c.cp.Tables()
	if t.Index() == 0 {
		return nil, errors.New("this host has not received the cluster's networks yet: try again")
	}
	var out, ofSwarms []docker.Network
	for _, n := range t.Networks() {
		x := docker.Network{
			ID:          n.Id,
			Name:        n.Name,
			Subnets:     convert.Prefixes(n.Subnets),
			Gateways:    make([]netip.Addr, len(n.Subnets)),
			Encrypted:   n.Encrypted,
			Internal:    !n.WayOut,
			BridgeMode:  convert.InBridgeMode(n),
			Unpublished: n.Docker != nil || n.Ingress,
			Origin:      n.Docker.GetId(),
		}
		for i, g := range n.Gateways[:min(len(n.Gateways), len(n.Subnets))] {
			x.Gateways[i], _ = netip.ParseAddr(g) // "" = the subnet has none
		}
		for _, g := range convert.Addrs(n.Docker.GetGateways()) {
			if i := slices.IndexFunc(x.Subnets, func(s netip.Prefix) bool { return s.Contains(g) }); i >= 0 {
				x.Gateways[i] = g
			}
		}
		if n.Docker.GetSwarm() != "" {
			ofSwarms = append(ofSwarms, x)
		} else {
			out = append(out, x)
		}
	}
	return append(out, ofSwarms...), nil
}

func endpointFor(e *statev1.Endpoint) docker.Endpoint {
	return docker.Endpoint{ID: e.Id, Network: e.Network, MAC: convert.MACText(e.Mac), IPs: convert.Addrs(e.Ips)}
}

// Lease adds an endpoint that must be connected within a minute.
func (c Containers) Lease(ctx context.Context, network string, ips []netip.Addr, mac string) (docker.Endpoint, error) {
	return c.leaseBy(ctx, ipam.Request{}, network, ips, mac)
}

// LeaseAssigned is Lease for addresses that Docker's own IPAM has assigned. It needs no leader.
func LeaseAssigned(ctx context.Context, c Containers, network string, ips []netip.Addr, mac string) (docker.Endpoint, error) {
	if err := c.agent.Provisional.Vacate(network, ips); err != nil {
		return docker.Endpoint{}, err
	}
	return c.leaseBy(ctx, ipam.Request{Provisional: c.agent.Provisional.Lease}, network, ips, mac)
}

// Displace makes a service leave the fixed address of a container that is not running. It leases the address for a moment, because a
// worker cannot change services.
func Displace(ctx context.Context, c Containers, network string, ip netip.Addr) error {
	end, err := c.takeTurn(ctx, network, ip)
	if err != nil {
		return err
	}
	defer end()
	if c.cp.Tables().EndpointByIP(network, ip).GetService() == nil {
		return nil // the container has started
	}
	self, _ := c.cp.Self()
	add := &statev1.AddEndpoint{
		Network:  network,
		Node:     self,
		Ips:      []string{ip.String()},
		LeaseEnd: timestamppb.New(time.Now().Add(endpoint.LeaseTime)),
	}
	res, err := c.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
	if err != nil {
		return err
	}
	return c.agent.IPAM.Delete(ctx, res.Endpoint.Id)
}

// takeTurn keeps a starting container from meeting the lease of Displace.
func (c Containers) takeTurn(ctx context.Context, network string, ips ...netip.Addr) (end func(), err error) {
	var names []string
	for _, ip := range ips {
		names = append(names, network+" "+ip.String())
	}
	return c.turns.take(ctx, names...)
}

func (c Containers) leaseBy(ctx context.Context, req ipam.Request, network string, ips []netip.Addr, mac string) (docker.Endpoint, error) {
	end, err := c.takeTurn(ctx, network, ips...)
	if err != nil {
		return docker.Endpoint{}, err
	}
	defer end()
	leaderless, err := c.agent.IPAM.Leaderless(ctx)
	if err != nil {
		return docker.Endpoint{}, plain(err)
	}
	e, err := c.lease(ctx, req, network, ips, mac, leaderless)
	if kind, _ := api.Info(err); kind == overlaydv1.ErrorInfo_KIND_EXISTS && leaderless {
		// The managers have just come back. The address may belong to an exited container that the local replica did
		// not show. Retry here, because Docker does not.
		c.agent.IPAM.LeaderIsBack()
		leaderless, err = c.agent.IPAM.Leaderless(ctx)
		if err == nil { // also refreshes the replica
			e, err = c.lease(ctx, req, network, ips, mac, leaderless)
		}
	}
	if err != nil {
		return e, plain(err)
	}
	return e, nil
}

// lease is one attempt of Lease. leaderless says that the managers do not answer.
func (c Containers) lease(
	ctx context.Context, req ipam.Request, network string, ips []netip.Addr, mac string, leaderless bool,
) (docker.Endpoint, error) {
	add := &statev1.AddEndpoint{Network: network, Ips: convert.Texts(ips)}
	if mac != "" {
		m, err := addr.ParseMAC(mac)
		if err != nil {
			return docker.Endpoint{}, err
		}
		add.Mac = m[:]
	}
	for _, ip := range ips {
		if err := c.vacate(ctx, network, ip); errors.Is(err, agent.ErrDeferred) {
			leaderless = true // a local container can reuse the address meanwhile
		} else if err != nil {
			return docker.Endpoint{}, convert.APIError(err)
		}
	}
	req.AddEndpoint, req.Leaderless = add, leaderless
	e, _, err := c.agent.IPAM.Lease(ctx, req) // Docker shows no warnings
	if err != nil {
		return docker.Endpoint{}, err
	}
	return endpointFor(e), nil
}

// vacate releases an address that a container of this engine had. An engine that was killed asks for the address again at once,
// while the kernel is still removing the old interface.
func (c Containers) vacate(ctx context.Context, network string, ip netip.Addr) error {
	e, ok := c.Endpoint(network, ip)
	if r := c.agent.Table.Get(e.ID); !ok || r == nil || !r.Handover {
		return nil
	}
	soon, cancel := context.WithTimeout(ctx, vacateTime)
	defer cancel()
	if !loop.Until(soon, vacateTime/20, func() bool {
		_, err := c.agent.Check(soon, e.ID, "")
		r := c.agent.Table.Get(e.ID)
		if r != nil && r.Link == endpoint.Absent { // the host has rebooted since
			r = c.agent.Table.Update(e.ID, endpoint.Ended, nil)
		}
		c.log.Debug("looked for the interface of a container", "endpoint", e.ID, "error", err)
		return r == nil || r.Vacated()
	}) {
		return ctx.Err() // let the managers report the conflict
	}
	return c.agent.Remove(ctx, e.ID)
}

// plain strips the API field name from an error, because it means nothing to a Docker user.
func plain(err error) error {
	_, field := api.Info(err)
	return errors.New(strings.TrimPrefix(api.Message(err), field+": "))
}

// Endpoint finds a local endpoint by address, if it is leased or its interface was handed to the engine.
func (c Containers) Endpoint(network string, ip netip.Addr) (docker.Endpoint, bool) {
	self, _ := c.cp.Self()
	for _, e := range c.cp.Tables().Endpoints(network, self) {
		if slices.Contains(e.Ips, ip.String()) {
			if r := c.agent.Table.Get(e.Id); e.LeaseEnd != nil || r != nil && r.Handover || c.agent.Table.Reserved(e.Id) {
				return endpointFor(e), true
			}
		}
	}
	return docker.Endpoint{}, false
}

// Connect creates an endpoint's interface for the engine to move into the container.
func (c Containers) Connect(ctx context.Context, id, device, netns string) (resolver netip.Addr, err error) {
	e := cmp.Or(c.cp.Tables().Endpoint(id), c.agent.Provisional.Endpoint(id))
	if e == nil {
		return resolver, errors.New("the container took more than a minute to start, and its address was given back: start it again")
	}
	if err := c.checkDisjoint(c.cp.Tables().Network(e.Network), netns); err != nil {
		return resolver, plain(err)
	}
	got, err := c.agent.Attach(ctx, e, endpoint.Data{NetNS: netns, Interface: device, Handover: true})
	if err == nil {
		_, err = c.confirmed(ctx, e, got)
	}
	if err != nil {
		return resolver, plain(err)
	}
	// Only the container's first interface gets the route to a DNS server address.
	resolver = c.resolver(e)
	for _, r := range c.agent.Table.All() {
		sameContainer := r.Handover && !r.Vacated() && r.NetNS == netns
		if r.ID != id && sameContainer && directory.ResolverOf(r) == resolver {
			return netip.Addr{}, nil
		}
	}
	return resolver, nil
}

// SetNames sets the aliases of an endpoint. Aliases need a finished upgrade, and starting a container must not finish it.
func (c Containers) SetNames(ctx context.Context, id string, names []string) error {
	if c.cp.Tables().Rules() < aliasVersion {
		return errors.New("not all nodes are known to be upgraded: run `overlayctl cluster finish-upgrade` when they are")
	}
	return SetAliases(ctx, c.cp, id, names)
}

// Disconnect removes the interface of an endpoint.
func (c Containers) Disconnect(id string) error { return c.agent.Withdraw(id) }

// Remove removes an endpoint. If the managers are unreachable, the agent notifies them later.
func (c Containers) Remove(ctx context.Context, id string) error {
	err := c.agent.Remove(ctx, id)
	if err != nil && !errors.Is(err, agent.ErrDeferred) {
		return plain(convert.APIError(err))
	}
	return nil
}

// UseBridges makes the DNS servers use b to detect default routes through internal Docker networks. Call it before the
// agent runs.
func (c Containers) UseBridges(b *docker.Bridges) { c.agent.DNS.Bridges = b }
