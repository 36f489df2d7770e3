package docker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
)

// devicePrefix begins the names of interfaces that wait in the host's namespace for the engine. The first 12 digits of the
// engine's endpoint ID follow.
const devicePrefix = "ov"

type networkRequest struct {
	NetworkID          string
	IPv4Data, IPv6Data []struct{ AddressSpace, Pool, Gateway string }
	Options            struct {
		Generic map[string]any `json:"com.docker.network.generic"` // of --opt
	}
}

// optionEncrypted is what Docker's own overlay calls it, by --opt encrypted. There its value does not matter.
const optionEncrypted = "encrypted"

// createNetwork checks that a Docker network is one of the cluster, or can become one.
func (p *Plugin) createNetwork(ctx context.Context, in *networkRequest) (any, error) {
	all, err := p.cluster.Networks()
	if err != nil {
		return nil, err
	}
	pools := slices.Concat(in.IPv4Data, in.IPv6Data)
	if len(pools) == 0 {
		return nil, errors.New("the Docker network has no subnet: give that of a network of the cluster: --subnet 10.42.0.0/24")
	}
	if c, ok := p.cluster.(creator); ok && pools[0].AddressSpace != addressSpace {
		return nil, c.AcceptNetwork(ctx, in.network())
	}
	for _, d := range pools {
		if d.AddressSpace != addressSpace {
			return nil, errors.New("the Docker network would give out addresses by itself, the same ones on each host: add --ipam-driver overlayd (in Compose: ipam: {driver: overlayd}); services of a Swarm use the networks NAME_swarm, which overlayd makes")
		}
		s, err := netip.ParsePrefix(d.Pool)
		if err != nil {
			return nil, fmt.Errorf("%q is no subnet", d.Pool)
		}
		i := slices.IndexFunc(all, func(n Network) bool { return slices.Contains(n.Subnets, s.Masked()) })
		if i < 0 {
			return nil, fmt.Errorf("no network of the cluster has the subnet %v: use one of %s", s, list(all))
		}
		if _, asked := in.Options.Generic[optionEncrypted]; asked && !all[i].Encrypted {
			return nil, fmt.Errorf("network %s of the cluster is not encrypted, and stays so: leave --opt encrypted out, or make another one: overlayctl network create NAME --encrypted", all[i].Name)
		}
	}
	return nil, nil
}

type endpointRequest struct {
	NetworkID, EndpointID string
	Interface             struct{ Address, AddressIPv6, MacAddress string }
}

// createEndpoint finds the lease that the engine got as IPAM, and answers with its MAC unless the engine brought one.
func (p *Plugin) createEndpoint(ctx context.Context, in *endpointRequest) (any, error) {
	if in.EndpointID == "" {
		return nil, errors.New("the engine named no endpoint: start the container again")
	}
	e, err := p.leaseAssigned(ctx, in)
	if err == nil && e.ID == "" {
		e, err = p.leasedAs(in.Interface.Address, in.Interface.AddressIPv6)
	}
	if err != nil {
		return nil, err
	}
	p.whole(e)
	mac := map[string]string{"MacAddress": e.MAC}
	if in.Interface.MacAddress != "" {
		mac = map[string]string{} // to answer with what the engine has set is an error there
		if in.Interface.MacAddress != e.MAC {
			if e, err = p.again(ctx, e, e.IPs, in.Interface.MacAddress); err != nil {
				return nil, err
			}
		}
	}
	p.mu.Lock()
	p.joined[in.EndpointID] = e.ID
	p.mu.Unlock()
	return map[string]any{"Interface": mac}, nil
}

// leasedAs finds the endpoint of this host that has one of the addresses, which are in CIDR notation.
func (p *Plugin) leasedAs(addresses ...string) (Endpoint, error) {
	all, err := p.cluster.Networks()
	if err != nil {
		return Endpoint{}, err
	}
	for _, text := range addresses {
		a, err := netip.ParsePrefix(text)
		if err != nil {
			continue // the engine has no address of this family
		}
		for _, n := range all {
			if !slices.Contains(n.Subnets, a.Masked()) {
				continue
			}
			if e, ok := p.cluster.Endpoint(n.ID, a.Addr()); ok {
				return e, nil
			}
		}
		return Endpoint{}, fmt.Errorf("%v is not leased to this host: start the container again; if that does not help, remove the Docker network and make it anew", a.Addr())
	}
	return Endpoint{}, errors.New("the endpoint has no address: make the Docker network with --ipam-driver overlayd")
}

type joinRequest struct{ NetworkID, EndpointID, SandboxKey string }

func (r *joinRequest) device() string {
	return devicePrefix + r.EndpointID[:min(12, len(r.EndpointID))]
}

// join makes the interface. The engine moves it into the container, names it and gives it its addresses. Without a gateway in
// the answer the engine adds an interface on its own bridge for the way to the outside.
//
// The engine adds the route to the DNS server for the first interface, so that it is there before the container's first lookup.
// The VTEP adds those of further interfaces, each with its own metric, which the protocol cannot express.
func (p *Plugin) join(ctx context.Context, in *joinRequest) (any, error) {
	p.mu.Lock()
	id := p.joined[in.EndpointID]
	p.mu.Unlock()
	if id == "" {
		return nil, errors.New("overlayd was restarted while the container started: start it again")
	}
	device := in.device()
	resolver, err := p.cluster.Connect(ctx, id, device, in.SandboxKey)
	if err != nil {
		return nil, err
	}
	out := map[string]any{"InterfaceName": map[string]string{"SrcName": device, "DstPrefix": "eth"}}
	if resolver.IsValid() {
		const onLink = 1
		out["StaticRoutes"] = []map[string]any{{"Destination": netip.PrefixFrom(resolver, resolver.BitLen()).String(), "RouteType": onLink}}
	}
	return out, nil
}

// deleteEndpoint removes the interface. What this process has not seen being made goes with the address.
func (p *Plugin) deleteEndpoint(ctx context.Context, in *joinRequest) (any, error) {
	p.mu.Lock()
	id := p.joined[in.EndpointID]
	delete(p.joined, in.EndpointID)
	p.mu.Unlock()
	if c, ok := p.cluster.(creator); ok {
		if id := c.AssignedEndpoint(in.NetworkID, id, in.device()); id != "" {
			return nil, p.cluster.Remove(ctx, id) // no ReleaseAddress follows
		}
	}
	if id == "" {
		return nil, nil
	}
	return nil, p.cluster.Disconnect(id)
}

// lives reports whether the engine has an endpoint of the cluster, as far as this process has seen it.
func (p *Plugin) lives(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(slices.Collect(maps.Values(p.joined)), id)
}
