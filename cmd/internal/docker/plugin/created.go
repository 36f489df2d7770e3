package plugin

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// creator is a Cluster in which Docker can create networks. The IDs of networks in its arguments are Docker's.
type creator interface {
	// AcceptNetwork checks a new Docker network whose addresses Docker assigns. Its name is not known yet.
	AcceptNetwork(context.Context, *dockerapi.Network) error
	// NetworkDeleted is called for each Docker network that is being removed.
	NetworkDeleted(ctx context.Context, id string)
	// AssignedNetwork returns the ID of the cluster's network if Docker assigns the addresses, and otherwise "".
	AssignedNetwork(ctx context.Context, id string) (string, error)
	// LeaseAssigned is Lease for addresses that Docker has assigned. It takes the result of AssignedNetwork.
	LeaseAssigned(ctx context.Context, network string, ips []netip.Addr, mac string) (Endpoint, error)
	// AssignedEndpoint returns the ID of an endpoint if Docker has assigned its addresses, and otherwise "". If endpoint is "", as
	// after a restart, the device in the host's namespace identifies it.
	AssignedEndpoint(network, endpoint, device string) string
}

// network returns the fields of the Docker network that the request contains.
func (r *networkRequest) network() *dockerapi.Network {
	n := &dockerapi.Network{ID: r.NetworkID, IPAM: new(dockerapi.IPAM), Options: map[string]string{}}
	for _, d := range slices.Concat(r.IPv4Data, r.IPv6Data) {
		n.IPAM.Config = append(n.IPAM.Config, dockerapi.Subnet{Subnet: d.Pool})
	}
	for key, value := range r.Options.Generic {
		n.Options[key] = fmt.Sprint(value)
	}
	return n
}

func (p *Plugin) deleteNetwork(ctx context.Context, in *networkRequest) (any, error) {
	if c, ok := p.cluster.(creator); ok {
		c.NetworkDeleted(ctx, in.NetworkID)
	}
	return nil, nil
}

// leaseAssigned leases the addresses that Docker has assigned. It returns the zero Endpoint if they are the cluster's.
func (p *Plugin) leaseAssigned(ctx context.Context, in *endpointRequest) (Endpoint, error) {
	var ips []netip.Addr
	for _, text := range []string{in.Interface.Address, in.Interface.AddressIPv6} {
		if a, err := netip.ParsePrefix(text); err == nil {
			ips = append(ips, a.Addr())
		}
	}
	c, ok := p.cluster.(creator)
	if !ok || len(ips) == 0 {
		return Endpoint{}, nil
	}
	network, err := c.AssignedNetwork(ctx, in.NetworkID)
	if network == "" {
		return Endpoint{}, err
	}
	return c.LeaseAssigned(ctx, network, ips, in.Interface.MacAddress)
}
