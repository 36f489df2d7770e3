package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/overlayd/docker"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// vacateTime is how long a container waits for a stated address that another one of the same engine has.
const vacateTime = 2 * time.Second

// Containers is a Service as the Docker engine of this host uses it.
type Containers struct{ *Service }

var _ docker.Cluster = Containers{}

// Networks returns the networks that this node knows of.
func (c Containers) Networks() ([]docker.Network, error) {
	if self, _ := c.cp.Self(); self == "" {
		return nil, plain(api.ErrNotMember())
	}
	t := c.cp.Tables()
	if t.Index() == 0 {
		return nil, errors.New("this host has not received the cluster's networks yet: try again")
	}
	var out []docker.Network
	for _, n := range t.Networks() {
		x := docker.Network{
			ID: n.Id, Name: n.Name, Gateways: make([]netip.Addr, len(n.Subnets)), Encrypted: n.Encrypted, Internal: !n.WayOut,
		}
		for i, s := range n.Subnets {
			p, err := netip.ParsePrefix(s)
			if err != nil {
				return nil, err
			}
			x.Subnets = append(x.Subnets, p)
			if i < len(n.Gateways) && n.Gateways[i] != "" {
				if x.Gateways[i], err = netip.ParseAddr(n.Gateways[i]); err != nil {
					return nil, err
				}
			}
		}
		out = append(out, x)
	}
	return out, nil
}

func endpointFor(e *statev1.Endpoint) docker.Endpoint {
	out := docker.Endpoint{ID: e.Id, Network: e.Network, MAC: macText(e.Mac)}
	for _, s := range e.Ips {
		if ip, err := netip.ParseAddr(s); err == nil {
			out.IPs = append(out.IPs, ip)
		}
	}
	return out
}

// Lease adds an endpoint that has a minute to be connected.
func (c Containers) Lease(ctx context.Context, network string, ips []netip.Addr, mac string) (docker.Endpoint, error) {
	silent, err := c.follow.silent(ctx)
	if err != nil {
		return docker.Endpoint{}, plain(err)
	}
	e, err := c.lease(ctx, network, ips, mac, silent)
	if kind, _ := api.Info(err); kind == overlaydv1.ErrorInfo_KIND_EXISTS && silent {
		// The managers have just come back. The address may be that of an ended container which this host's copy did not
		// show, and Docker does not ask twice.
		c.follow.stock.silence.Store(nil)
		if silent, err = c.follow.silent(ctx); err == nil { // which brings the copy up to date
			e, err = c.lease(ctx, network, ips, mac, silent)
		}
	}
	if err != nil {
		return e, plain(err)
	}
	return e, nil
}

// lease is one attempt of Lease. silent says that the managers do not answer.
func (c Containers) lease(ctx context.Context, network string, ips []netip.Addr, mac string, silent bool) (docker.Endpoint, error) {
	self, _ := c.cp.Self()
	add := &statev1.AddEndpoint{Network: network, Node: self, LeaseEnd: timestamppb.New(time.Now().Add(leaseTime))}
	for _, ip := range ips {
		add.Ips = append(add.Ips, ip.String())
	}
	for _, ip := range ips {
		if err := c.vacate(ctx, network, ip); errors.Is(err, errToldLater) {
			silent = true // and the address is free for a container of this host
		} else if err != nil {
			return docker.Endpoint{}, known(err)
		}
	}
	if silent {
		if e := c.follow.fromStock(network, wish{mac: mac, ips: add.Ips}); e != nil {
			return endpointFor(e), nil
		}
	}
	switch {
	case mac != "":
		m, err := addr.ParseMAC(mac)
		if err != nil {
			return docker.Endpoint{}, err
		}
		add.Mac = m[:]
	case len(ips) > 0:
		m := macFor(network, add.Ips[0])
		add.Mac = m[:]
	}
	res, err := c.follow.propose(ctx, network, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
	if err != nil {
		return docker.Endpoint{}, known(err)
	}
	return endpointFor(res.Endpoint), nil
}

// vacate gives back an address that a container of this engine had. The kernel takes a moment to remove the interface of one that
// has ended, and an engine that was killed asks for the address at once.
func (c Containers) vacate(ctx context.Context, network string, ip netip.Addr) error {
	e, ok := c.Endpoint(network, ip)
	if !ok || e.ID == "" || !c.follow.handedOver(e.ID) {
		return nil
	}
	for end := time.Now().Add(vacateTime); time.Now().Before(end); {
		if gone, err := c.follow.vacate(ctx, e.ID); gone || err != nil {
			return err
		}
		select {
		case <-time.After(vacateTime / 20):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil // the managers say who has it
}

// plain is an error as a user of Docker reads it, without the field of a request that is not his.
func plain(err error) error {
	_, field := api.Info(err)
	return errors.New(strings.TrimPrefix(api.Message(err), field+": "))
}

// Endpoint finds an endpoint of this host by its address, if it is the engine's: leased, or with an interface that it has.
func (c Containers) Endpoint(network string, ip netip.Addr) (docker.Endpoint, bool) {
	self, _ := c.cp.Self()
	for _, e := range c.cp.Tables().Endpoints(network, self) {
		if slices.Contains(e.Ips, ip.String()) && (e.LeaseEnd != nil || c.follow.handedOver(e.Id)) {
			return endpointFor(e), true
		}
	}
	return docker.Endpoint{}, false
}

// Connect makes the interface of an endpoint, for the engine to move it.
func (c Containers) Connect(ctx context.Context, endpoint, device, netns string) (resolver netip.Addr, err error) {
	e := c.cp.Tables().Endpoint(endpoint)
	if e == nil {
		return resolver, errors.New("the container took more than a minute to start, and its address was given back: start it again")
	}
	got, err := c.follow.Offer(ctx, e, netns, device)
	if err == nil {
		_, err = c.confirmed(ctx, e, got)
	}
	if err != nil {
		return resolver, plain(err)
	}
	if text := c.follow.resolver(e); text != "" && c.firstToResolver(endpoint) {
		resolver, err = netip.ParseAddr(text)
	}
	return resolver, err
}

// firstToResolver reports whether no other interface of an endpoint's container leads to the same DNS server address.
func (c Containers) firstToResolver(endpoint string) bool {
	c.follow.mu.Lock()
	defer c.follow.mu.Unlock()
	own := c.follow.attached[endpoint]
	return own != nil && !slices.ContainsFunc(c.follow.list(), func(a *attachment) bool {
		return a != own && a.Handover && !a.taken && !a.Removing && a.NetNS == own.NetNS && a.resolver() == own.resolver()
	})
}

// SetNames gives an endpoint further names. That the cluster works by rules that do not know them yet, the operator ends: not
// the start of a container.
func (c Containers) SetNames(ctx context.Context, endpoint string, names []string) error {
	if c.cp.Tables().Rules() < aliasRules {
		return errors.New("not all nodes are known to be upgraded: run `overlayctl cluster finish-upgrade` when they are")
	}
	return c.follow.SetAliases(ctx, endpoint, names)
}

// Disconnect removes the interface of an endpoint.
func (c Containers) Disconnect(endpoint string) error { return c.follow.Withdraw(endpoint) }

// Remove removes an endpoint. What the managers cannot be told now, the follower tells them later.
func (c Containers) Remove(ctx context.Context, endpoint string) error {
	err := c.follow.Release(ctx, endpoint)
	if err != nil && !errors.Is(err, errToldLater) {
		return plain(known(err))
	}
	return nil
}

// EngineUp releases the engine's endpoints of earlier boots. The engine answers only after its own cleanup, which misses the tasks of
// a Swarm.
func (c Containers) EngineUp() {
	f := c.follow
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, a := range f.attached {
		if a.Handover && a.Boot != f.boot && !a.Ended {
			a.Ended, f.changed = true, true
			f.hurry()
		}
	}
}

// Report has the problems that f returns appear in the status of the cluster.
func (c Containers) Report(f func() []string) { c.others = append(c.others, f) }

// UseBridges has the DNS servers ask b whether a container's default route is by an internal network of the engine. Call it before
// the follower runs.
func (c Containers) UseBridges(b *docker.Bridges) {
	if n := c.follow.naming; n != nil {
		n.bridges = b
	}
}

// Changed has something whenever the networks of the cluster may have changed, until ctx ends.
func (c Containers) Changed(ctx context.Context) <-chan struct{} {
	out := make(chan struct{}, 1)
	go func() { // watch networks
		w := c.cp.Watch()
		defer w.Close()
		for {
			u, err := w.Next(ctx)
			if err != nil {
				return
			}
			if !slices.ContainsFunc(u.Deltas, func(d *statev1.Delta) bool { return d.Network != nil || d.RemovedNetwork != "" }) && !u.Reset {
				continue
			}
			select {
			case out <- struct{}{}:
			default:
			}
		}
	}()
	return out
}
