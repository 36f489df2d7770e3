package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// maxPools limits consecutive requests for an automatically chosen pool without a release. The engine rejects a pool
// that overlaps a host route, and would otherwise retry forever.
const maxPools = 3

// halfTime is how long to wait for a container's IPv6 request before answering the next container's IPv4 request.
const halfTime = time.Second

// Options that the engine passes on.
const (
	optionNetwork     = "network" // --ipam-opt network=NAME
	optionAddressType = "RequestAddressType"
	typeGateway       = "com.docker.network.gateway"
)

type poolRequest struct {
	AddressSpace, Pool, SubPool string
	Options                     map[string]string
	V6                          bool
}

// requestPool maps a Docker network to a cluster network. It does not change the cluster, so several Docker networks
// can map to the same one.
func (p *Plugin) requestPool(_ context.Context, in *poolRequest) (any, error) {
	n, i, err := p.networkFor(in)
	if err != nil {
		return nil, err
	}
	if in.SubPool != "" {
		return nil, fmt.Errorf("--ip-range %s cannot be used: the cluster chooses addresses for all hosts; leave it out", in.SubPool)
	}
	id := poolID(cmp.Or(n.Origin, n.ID), n.Subnets[i])
	if in.Pool == "" {
		p.mu.Lock()
		p.pools[id]++
		many := p.pools[id] > maxPools
		if many {
			delete(p.pools, id)
		}
		p.mu.Unlock()
		if many {
			return nil, fmt.Errorf("the engine rejects subnet %v of network %s: "+
				"does it overlap a route of this host? See `ip route`, or specify it with --subnet", n.Subnets[i], n.Name)
		}
	}
	// Returning a gateway stops the engine from requesting a gateway address, which would use up one address per host.
	g := n.Subnets[i].Masked().Addr()
	if i < len(n.Gateways) && n.Gateways[i].IsValid() {
		g = n.Gateways[i]
	}
	return map[string]any{
		"PoolID": id, "Pool": n.Subnets[i].String(),
		"Data": map[string]string{typeGateway: netip.PrefixFrom(g, n.Subnets[i].Bits()).String()},
	}, nil
}

// networkFor returns the network that a request refers to, and the index of the subnet.
func (p *Plugin) networkFor(in *poolRequest) (Network, int, error) {
	all, err := p.cluster.Networks()
	if err != nil {
		return Network{}, 0, err
	}
	if in.Pool != "" {
		want, err := netip.ParsePrefix(in.Pool)
		if err != nil {
			return Network{}, 0, fmt.Errorf("--subnet %s is not a subnet: write it as 10.42.0.0/24", in.Pool)
		}
		for _, n := range all {
			if i := slices.Index(n.Subnets, want.Masked()); i >= 0 {
				return n, i, nil
			}
		}
		return Network{}, 0, fmt.Errorf("no network of the cluster has the subnet %v: use one of %s, or make it: "+
			"overlayctl network create NAME --subnet %v",
			want.Masked(), list(all), want.Masked())
	}
	name := in.Options[optionNetwork]
	if name == "" {
		return Network{}, 0, fmt.Errorf("give the subnet of a network of the cluster with --subnet: one of %s", list(all))
	}
	for _, n := range all {
		if n.Name != name {
			continue
		}
		if i := slices.IndexFunc(n.Subnets, func(s netip.Prefix) bool { return s.Addr().Is6() == in.V6 }); i >= 0 {
			return n, i, nil
		}
		return Network{}, 0, fmt.Errorf("network %s has no %s subnet", name, family(in.V6))
	}
	return Network{}, 0, fmt.Errorf("the cluster has no network %q: it has %s", name, list(all))
}

func family(v6 bool) string {
	if v6 {
		return "IPv6"
	}
	return "IPv4"
}

// list formats networks and their subnets for an error message.
func list(all []Network) string {
	if len(all) == 0 {
		return "none yet (overlayctl network create NAME --subnet SUBNET)"
	}
	const most = 10
	var out []string
	for _, n := range all[:min(len(all), most)] {
		for _, s := range n.Subnets {
			out = append(out, fmt.Sprintf("%v (%s)", s, n.Name))
		}
	}
	if len(all) > most {
		out = append(out, fmt.Sprintf("and %d more (overlayctl network ls)", len(all)-most))
	}
	return strings.Join(out, ", ")
}

func poolID(network string, s netip.Prefix) string { return network + "/" + s.String() }

// poolOf returns the network and the subnet that a pool stands for.
func (p *Plugin) poolOf(id string) (network string, s netip.Prefix, err error) {
	network, text, _ := strings.Cut(id, "/")
	s, err = netip.ParsePrefix(text)
	if err != nil || network == "" {
		return "", netip.Prefix{}, fmt.Errorf("there is no address pool %q: remove the Docker network and create it again", id)
	}
	// A network that Docker has created gets another ID when it is created again for a stopped container.
	all, _ := p.cluster.Networks() // the call that follows reports the error
	if i := slices.IndexFunc(all, func(n Network) bool { return n.Origin == network }); i >= 0 {
		network = all[i].ID
	} else if dockerID := 64; len(network) == dockerID {
		return "", s, errors.New("the cluster does not have this network at the moment: `overlayctl doctor` says why")
	}
	return network, s, nil
}

type poolRelease struct{ PoolID string }

func (p *Plugin) releasePool(_ context.Context, in *poolRelease) (any, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.pools, in.PoolID)
	return nil, nil
}

type addressRequest struct {
	PoolID, Address string
	Options         map[string]string
}

// requestAddress leases an endpoint for a starting container. For a dual-stack container the engine requests IPv4 and
// then IPv6, with no other container of that Docker network in between.
func (p *Plugin) requestAddress(ctx context.Context, in *addressRequest) (any, error) {
	network, subnet, err := p.poolOf(in.PoolID)
	if err != nil {
		return nil, err
	}
	var want netip.Addr
	if in.Address != "" {
		want, err = netip.ParseAddr(in.Address)
		if err != nil {
			return nil, fmt.Errorf("%q is not an IP address", in.Address)
		}
	}
	if in.Options[optionAddressType] == typeGateway {
		return p.gateway(network, subnet, want)
	}
	e, err := p.lease(ctx, network, subnet, want)
	if err != nil {
		return nil, err
	}
	for _, ip := range e.IPs {
		if subnet.Contains(ip) {
			return map[string]any{"Address": netip.PrefixFrom(ip, subnet.Bits()).String(), "Data": map[string]string{}}, nil
		}
	}
	noAddress := fmt.Errorf("the cluster allocated no address in %v: recreate the Docker network", subnet)
	return nil, errors.Join(noAddress, p.cluster.Remove(ctx, e.ID))
}

// half is a dual-stack lease whose IPv4 address the engine has received. The IPv6 request that may follow does not
// identify the container.
type half struct {
	Endpoint
	over chan struct{} // closed when no IPv6 request can follow
}

func (p *Plugin) lease(ctx context.Context, network string, subnet netip.Prefix, want netip.Addr) (Endpoint, error) {
	if subnet.Addr().Is6() {
		e, err := p.otherHalf(ctx, network, want)
		if err != nil || e.ID != "" {
			return e, err
		}
	}
	var ips []netip.Addr
	if want.IsValid() {
		ips = []netip.Addr{want}
	}
	e, err := p.cluster.Lease(ctx, network, ips, "")
	if err == nil && subnet.Addr().Is4() && len(e.IPs) > 1 {
		p.halve(network, e)
	}
	return e, err
}

// halve records a lease whose IPv4 address is about to be returned. If another lease is pending, two Docker networks
// share the cluster network, and halve waits for that lease first.
func (p *Plugin) halve(network string, e Endpoint) {
	for {
		p.mu.Lock()
		before := p.halves[network]
		if before == nil {
			p.halves[network] = &half{e, make(chan struct{})}
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
		select {
		case <-before.over:
		case <-time.After(halfTime):
			p.finishRequests(before.Endpoint)
		}
	}
}

// finishRequests records that the engine will request no more addresses for e.
func (p *Plugin) finishRequests(e Endpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if h := p.halves[e.Network]; h != nil && h.ID == e.ID {
		delete(p.halves, e.Network)
		close(h.over)
	}
}

// otherHalf returns the lease from the container's IPv4 request, with the IPv6 address want if that is valid. It
// returns the zero Endpoint if no lease is pending.
func (p *Plugin) otherHalf(ctx context.Context, network string, want netip.Addr) (Endpoint, error) {
	p.mu.Lock()
	h := p.halves[network]
	p.mu.Unlock()
	if h == nil {
		return Endpoint{}, nil
	}
	defer p.finishRequests(h.Endpoint)
	first := h.IPs[slices.IndexFunc(h.IPs, netip.Addr.Is4)]
	e, ok := p.cluster.Endpoint(network, first)
	switch {
	case !ok || e.ID != h.ID:
		return Endpoint{}, nil
	case !want.IsValid() || slices.Contains(e.IPs, want):
		return e, nil
	}
	return p.again(ctx, e, []netip.Addr{first, want}, "")
}

// again replaces a lease with a new one, because an endpoint's addresses are immutable.
func (p *Plugin) again(ctx context.Context, e Endpoint, ips []netip.Addr, mac string) (Endpoint, error) {
	if err := p.cluster.Remove(ctx, e.ID); err != nil {
		return Endpoint{}, err
	}
	return p.cluster.Lease(ctx, e.Network, ips, mac)
}

// gateway handles a request for a Docker network's gateway address.
func (p *Plugin) gateway(network string, subnet netip.Prefix, want netip.Addr) (any, error) {
	all, err := p.cluster.Networks()
	if err != nil {
		return nil, err
	}
	for _, n := range all {
		if n.ID != network {
			continue
		}
		own := slices.IndexFunc(n.Gateways, subnet.Contains)
		switch {
		case !want.IsValid(), want == subnet.Masked().Addr(), own >= 0 && want == n.Gateways[own]:
			want = cmp.Or(want, subnet.Masked().Addr())
			return map[string]any{"Address": netip.PrefixFrom(want, subnet.Bits()).String(), "Data": map[string]string{}}, nil
		case own >= 0:
			return nil, fmt.Errorf("the gateway of network %s is %v: leave --gateway out", n.Name, n.Gateways[own])
		}
		return nil, fmt.Errorf("network %s has no gateway: leave --gateway out; containers reach the outside by Docker's own bridge",
			n.Name)
	}
	return nil, errors.New("the network is no longer in the cluster: remove the Docker network")
}

type addressRelease struct{ PoolID, Address string }

// releaseAddress removes an endpoint when its first address is released. The exception is the IPv6 address of a running
// container, which the engine releases if a sysctl has disabled IPv6.
func (p *Plugin) releaseAddress(ctx context.Context, in *addressRelease) (any, error) {
	network, subnet, err := p.poolOf(in.PoolID)
	if err != nil {
		return nil, nil
	}
	ip, err := netip.ParseAddr(in.Address)
	if err != nil || ip == subnet.Masked().Addr() {
		return nil, nil
	}
	e, ok := p.cluster.Endpoint(network, ip)
	if !ok {
		return nil, nil
	}
	keepsIPv4 := ip.Is6() && slices.ContainsFunc(e.IPs, netip.Addr.Is4)
	if keepsIPv4 && p.inUse(e.ID) {
		return nil, nil
	}
	p.finishRequests(e)
	return nil, p.cluster.Remove(ctx, e.ID)
}
