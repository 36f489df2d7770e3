package service

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// showNetworks returns all networks, sorted by name.
func (s *Service) showNetworks() (out []*overlaydv1.ClusterNetwork) {
	for _, n := range s.cp.Tables().Networks() {
		out = append(out, s.showNetwork(n))
	}
	slices.SortFunc(out, func(a, b *overlaydv1.ClusterNetwork) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func (s *Service) showNetwork(n *statev1.Network) *overlaydv1.ClusterNetwork {
	var mode *string
	if convert.InBridgeMode(n) {
		mode = new("bridge")
	}
	return &overlaydv1.ClusterNetwork{
		Id:               n.Id,
		Name:             n.Name,
		Vni:              n.Vni,
		Subnets:          n.Subnets,
		Gateways:         n.Gateways,
		Mtu:              n.Mtu,
		Mss:              n.Mss,
		Endpoints:        containers(s.cp.Tables().Endpoints(n.Id, "")),
		Created:          n.Created,
		WayOut:           n.WayOut,
		Metadata:         n.Metadata,
		FloodRate:        n.FloodRate,
		Encrypted:        n.Encrypted,
		ServiceAddresses: n.ServiceAddresses,
		DockerName:       n.Docker.GetName(),
		DockerMode:       mode,
		Ingress:          n.Ingress,
	}
}

// containers counts the endpoints that have containers.
func containers(list []*statev1.Endpoint) (n uint64) {
	for _, e := range list {
		if !endpoint.Idle(e) {
			n++
		}
	}
	return n
}

// egressVersion is the cluster version that introduced egress.
const egressVersion = 2

// CreateNetwork creates a network. It refuses subnets into which this host has routes, because containers on the
// network could not tell the two apart.
func (s *Service) CreateNetwork(ctx context.Context, req *overlaydv1.CreateNetworkRequest) (*overlaydv1.CreateNetworkResponse, error) {
	if self, _ := s.cp.Self(); self == "" {
		return nil, api.ErrNotMember()
	}
	for i, t := range req.Subnets {
		p, err := netip.ParsePrefix(t)
		if err != nil {
			return nil, api.Errorf(api.Invalid, fmt.Sprintf("subnets[%d]", i), "%q is not a prefix such as 10.42.0.0/24", t)
		}
		if r := s.host.RouteWithin(p); r != "" && !req.IgnoreRoutes {
			return nil, api.Errorf(api.Exists, fmt.Sprintf("subnets[%d]", i),
				"%v overlaps with a route of this host, %s: choose another subnet", p, r)
		}
	}
	if err := s.fits(req.Mtu, req.Encrypted || s.cp.Tables().Settings().EncryptNetworks); err != nil {
		return nil, err
	}
	create := &statev1.CreateNetwork{
		Name: req.Name, Vni: req.Vni, Subnets: req.Subnets, Gateways: req.Gateways, Mtu: req.Mtu, Mss: req.Mss,
		WayOut: !req.Internal, Metadata: req.Metadata, FloodRate: req.FloodRate, Encrypted: req.Encrypted,
		ServiceAddresses: req.ServiceAddresses, Ingress: req.Ingress,
	}
	var warnings []string
	if create.WayOut && !hasNewerOptions(create) && s.cp.Tables().Rules() < egressVersion {
		create.WayOut = false // the default must not prevent nodes from going back to their old release
		warnings = append(warnings, fmt.Sprintf("%s has no egress, because the upgrade of the cluster is not finished: "+
			"once all nodes run 0.2.0 or later, "+
			"enable it with `overlayctl network update %s --internal=false`", req.Name, req.Name))
	}
	res, err := s.createNetwork(ctx, create)
	if err != nil {
		return nil, convert.APIError(err)
	}
	if req.Vni != 0 {
		warnings = append(warnings, s.vniWarnings(req.Name, req.Vni)...)
	}
	return &overlaydv1.CreateNetworkResponse{
		Network:  s.showNetwork(res.Network),
		Warnings: slices.Concat(warnings, s.subnetWarnings(res.Network), s.tight(), s.clearTextWarnings(res.Network)),
	}, nil
}

// hasNewerOptions reports whether a network has an option, other than egress, that the first release lacks.
func hasNewerOptions(n *statev1.CreateNetwork) bool {
	return n.Metadata ||
		n.FloodRate != 0 ||
		n.Encrypted ||
		n.ServiceAddresses ||
		n.Ingress
}

// UpdateNetwork changes what is set in the request.
func (s *Service) UpdateNetwork(ctx context.Context, req *overlaydv1.UpdateNetworkRequest) (*overlaydv1.UpdateNetworkResponse, error) {
	if err := s.agreed(ctx); err != nil {
		return nil, err
	}
	n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
	if err != nil {
		return nil, err
	}
	update := &statev1.UpdateNetwork{Id: n.Id, Metadata: req.Metadata, FloodRate: req.FloodRate}
	if req.GetServiceAddresses() != n.ServiceAddresses { // a no-op must not finish an upgrade
		update.ServiceAddresses = req.ServiceAddresses
	}
	if update.ServiceAddresses != nil && n.Docker != nil && n.Docker.Swarm == "" {
		return nil, api.Errorf(api.Refused, "", "Docker created network %s, so this setting cannot change: remove the network in Docker, "+
			"and create it again; it has service addresses unless it has the driver option overlayd.mode=bridge", n.Name)
	}
	if req.Internal != nil {
		update.WayOut = new(!*req.Internal)
	}
	res, err := s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNetwork{UpdateNetwork: update}})
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.UpdateNetworkResponse{Network: s.showNetwork(res.Network)}, nil
}

// ListClusterNetworks returns the networks of the cluster.
func (s *Service) ListClusterNetworks(
	ctx context.Context, _ *overlaydv1.ListClusterNetworksRequest,
) (*overlaydv1.ListClusterNetworksResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	return &overlaydv1.ListClusterNetworksResponse{Networks: s.showNetworks()}, nil
}

// GetNetwork returns one network.
func (s *Service) GetNetwork(ctx context.Context, req *overlaydv1.GetNetworkRequest) (*overlaydv1.GetNetworkResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
	if err != nil {
		return nil, err
	}
	return &overlaydv1.GetNetworkResponse{Network: s.showNetwork(n)}, nil
}

// RemoveNetwork removes a network without endpoints.
func (s *Service) RemoveNetwork(ctx context.Context, req *overlaydv1.RemoveNetworkRequest) (*overlaydv1.RemoveNetworkResponse, error) {
	if err := s.agreed(ctx); err != nil {
		return nil, err
	}
	n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
	if err != nil {
		return nil, err
	}
	remove := &statev1.Command{Kind: &statev1.Command_RemoveNetwork{RemoveNetwork: &statev1.RemoveNetwork{Id: n.Id}}}
	if _, err := s.cp.Propose(ctx, remove); err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.RemoveNetworkResponse{}, nil
}
