package plugin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// devicePrefix is the name prefix of an interface until the engine moves it into a container. The first 12 digits of
// Docker's endpoint ID follow it.
const devicePrefix = "ov"

type networkRequest struct {
	NetworkID          string
	IPv4Data, IPv6Data []struct{ AddressSpace, Pool, Gateway string }
	Options            struct {
		Generic map[string]any `json:"com.docker.network.generic"` // of --opt
	}
}

// optionEncrypted is the option of Docker's overlay driver, --opt encrypted. That driver ignores its value.
const optionEncrypted = "encrypted"

// createNetwork checks that a Docker network matches a cluster network, or can become one.
func (p *Plugin) createNetwork(ctx context.Context, in *networkRequest) (any, error) {
	all, err := p.cluster.Networks()
	if err != nil {
		return nil, err
	}
	pools := slices.Concat(in.IPv4Data, in.IPv6Data)
	if len(pools) == 0 {
		return nil, errors.New("the Docker network has no subnet: give the subnet of a cluster network: --subnet 10.42.0.0/24")
	}
	if c, ok := p.cluster.(creator); ok && pools[0].AddressSpace != addressSpace {
		return nil, c.AcceptNetwork(ctx, in.network())
	}
	for _, d := range pools {
		if d.AddressSpace != addressSpace {
			return nil, errors.New("the Docker engine would assign the same addresses on every host: " +
				"add --ipam-driver overlayd (in Compose: ipam: {driver: overlayd}); " +
				"services of a Swarm use the networks NAME_swarm, which overlayd makes")
		}
		s, err := netip.ParsePrefix(d.Pool)
		if err != nil {
			return nil, fmt.Errorf("%q is not a subnet", d.Pool)
		}
		i := slices.IndexFunc(all, func(n Network) bool { return slices.Contains(n.Subnets, s.Masked()) })
		if i < 0 {
			return nil, fmt.Errorf("no network of the cluster has the subnet %v: use one of %s", s, list(all))
		}
		if _, asked := in.Options.Generic[optionEncrypted]; asked && !all[i].Encrypted {
			return nil, fmt.Errorf("network %s of the cluster is not encrypted, and that cannot be changed: "+
				"leave --opt encrypted out, or make another one: overlayctl network create NAME --encrypted", all[i].Name)
		}
		if _, asked := in.Options.Generic[dockerapi.ModeOption]; asked && !all[i].BridgeMode {
			return nil, fmt.Errorf("network %s of the cluster is not in bridge mode, and that cannot be changed: "+
				"leave %s out, or leave out --ipam-driver to make another network", all[i].Name, dockerapi.ModeOption)
		}
	}
	return nil, nil
}

type endpointRequest struct {
	NetworkID, EndpointID string
	Interface             struct{ Address, AddressIPv6, MacAddress string }
}

// createEndpoint finds the lease from the IPAM request, and returns its MAC unless the engine supplied one.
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
	p.finishRequests(e)
	mac := map[string]string{"MacAddress": e.MAC}
	if in.Interface.MacAddress != "" {
		mac = map[string]string{} // the engine rejects a reply that repeats a field it has set
		if in.Interface.MacAddress != e.MAC {
			e, err = p.again(ctx, e, e.IPs, in.Interface.MacAddress)
			if err != nil {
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
		return Endpoint{}, fmt.Errorf("%v is not leased to this host: start the container again; "+
			"if that does not help, remove the Docker network and create it again", a.Addr())
	}
	return Endpoint{}, errors.New("the endpoint has no address: make the Docker network with --ipam-driver overlayd")
}

type joinRequest struct{ NetworkID, EndpointID, SandboxKey string }

func (r *joinRequest) device() string {
	return devicePrefix + r.EndpointID[:min(12, len(r.EndpointID))]
}

// join creates the interface. The engine moves it into the container, renames it and assigns its addresses. The reply
// has no gateway, so the engine adds an interface on its own bridge for egress.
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
	var routes []map[string]any
	if resolver.IsValid() {
		routes = append(routes, onLinkRoute(netip.PrefixFrom(resolver, resolver.BitLen())))
	}
	if c, ok := p.cluster.(groupRouter); ok {
		for _, to := range c.GroupRoutes(id, in.SandboxKey) {
			routes = append(routes, onLinkRoute(to))
		}
	}
	if len(routes) > 0 {
		out["StaticRoutes"] = routes
	}
	return out, nil
}

// groupRouter is a Cluster whose networks carry multicast and broadcast. Those need routes, because the default route leads to Docker's
// own bridge. IPv6 has such a route on each interface.
type groupRouter interface {
	// GroupRoutes returns the destinations of a connected endpoint's routes. The engine fails on a container's second route to one.
	GroupRoutes(endpoint, netns string) []netip.Prefix
}

func onLinkRoute(to netip.Prefix) map[string]any {
	const onLink = 1
	return map[string]any{"Destination": to.String(), "RouteType": onLink}
}

// deleteEndpoint removes the interface. One created by an earlier process is removed when its address is released.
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

// inUse reports whether the engine is using a cluster endpoint. It knows only endpoints that this process created.
func (p *Plugin) inUse(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Contains(slices.Collect(maps.Values(p.joined)), id)
}
