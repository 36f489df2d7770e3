package service

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/hostaddr"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// subnetAttempts is how many default subnets are tried while other requests take them first.
const subnetAttempts = 32

// createNetwork proposes a network. The managers allocate its default subnet, but they know only the nodes' addresses.
// So this host chooses the subnet if it uses other addresses in their pool.
func (s *Service) createNetwork(ctx context.Context, create *statev1.CreateNetwork) (*statev1.Result, error) {
	propose := func(c *statev1.CreateNetwork) (*statev1.Result, error) {
		return s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: c}})
	}
	host, able := s.host.(hostaddr.Surveyor)
	if !able || len(create.Subnets)+len(create.Gateways) > 0 {
		return propose(create)
	}
	taken := host.Survey().Used()
	if !slices.ContainsFunc(taken, hostaddr.Pool().Overlaps) {
		return propose(create)
	}
	for attempt := 1; ; attempt++ {
		if err := s.agreed(ctx); err != nil {
			return nil, err
		}
		subnet, ok := hostaddr.Choose(append(s.clusterAddresses(), taken...))
		if !ok {
			return nil, api.Errorf(api.Refused, "subnets",
				"every default subnet overlaps with a route of this host or with a network: choose one with --subnet")
		}
		c := proto.CloneOf(create)
		c.Subnets = []string{subnet.String()}
		res, err := propose(c)
		if !convert.Refused(err, statev1.Error_KIND_EXISTS, "subnets") || attempt == subnetAttempts {
			return res, err
		}
		taken = append(taken, subnet)
	}
}

// clusterAddresses returns the subnets of all networks and the addresses of all nodes.
func (s *Service) clusterAddresses() (out []netip.Prefix) {
	t := s.cp.Tables()
	for _, n := range t.Networks() {
		out = append(out, convert.IPv4Subnet(n))
	}
	for _, n := range t.Nodes() {
		out = append(out, convert.HostPrefixes(n.Addresses)...)
	}
	return out
}

// hiddenServers returns a finding for each DNS server and gateway of this host that the subnet of a network hides.
func (s *Service) hiddenServers(networks ...*statev1.Network) (out []*overlaydv1.Finding) {
	host, able := s.host.(hostaddr.Surveyor)
	if !able || len(networks) == 0 {
		return nil
	}
	self, _ := s.cp.Self()
	servers := host.Servers()
	for _, n := range networks {
		hostHasRoute := convert.HasGateways(n) || convert.BlocksSubnets(n)
		if hostHasRoute {
			out = append(out, s.hiddenBy(n, servers, self)...)
		}
	}
	return out
}

// hiddenBy returns a finding for each server in a subnet of n, unless it runs on that network.
func (s *Service) hiddenBy(n *statev1.Network, servers []hostaddr.Server, self string) (out []*overlaydv1.Finding) {
	t := s.cp.Tables()
	for _, text := range n.Subnets {
		subnet, _ := netip.ParsePrefix(text) // the managers have checked it
		for _, x := range servers {
			if !subnet.Contains(x.Address) || servesOnNetwork(t, n, x.Address) {
				continue
			}
			id := cause.ClusterSubnetHidesServerUnused
			if n.Encrypted || slices.ContainsFunc(t.Endpoints(n.Id, self), (*statev1.Endpoint).GetHost) {
				id = cause.ClusterSubnetHidesServer
			}
			args := cause.Args{"subnet": subnet, "network": n.Name, "address": x.Address, "role": x.Role, "encrypted": n.Encrypted}
			out = append(out, id.With(args).Finding())
		}
	}
	return out
}

// subnetWarnings are the findings of hiddenServers for one network, a line each.
func (s *Service) subnetWarnings(n *statev1.Network) (out []string) {
	for _, f := range s.hiddenServers(n) {
		out = append(out, f.Problem+"; "+f.Effect+": "+f.Remedy)
	}
	return out
}

// servesOnNetwork reports whether a container may have been given the address on purpose, for example as the host's DNS
// server. A requested address is recognized by the MAC address derived from it.
func servesOnNetwork(t *state.Replica, n *statev1.Network, a netip.Addr) bool {
	return slices.ContainsFunc(t.Endpoints(n.Id, ""), func(e *statev1.Endpoint) bool {
		return convert.Contains(convert.Prefixes(e.AllowAddresses), a) ||
			slices.Contains(e.Ips, a.String()) &&
				slices.ContainsFunc(e.Ips, func(ip string) bool { return slices.Equal(ipam.MACFor(n.Id, ip), e.Mac) })
	})
}

// checkDisjoint refuses a network for a container that is on another one with an overlapping subnet, which a Swarm may have picked.
// The container would send packets for one network into the other.
func (s *Service) checkDisjoint(n *statev1.Network, netns string) error {
	for _, r := range s.agent.Table.All() {
		if r.NetNS != netns || r.Network == n.GetId() || r.Vacated() || r.Link == endpoint.Absent {
			continue
		}
		if o := s.cp.Tables().Network(r.Network); n != nil && o != nil && convert.IPv4Subnet(o).Overlaps(convert.IPv4Subnet(n)) {
			return api.Errorf(api.Refused, "network",
				"the subnet %v of network %s overlaps with network %s, so a container cannot be on both: "+
					"create one of them again with another --subnet (in a stack file: ipam.config)",
				convert.IPv4Subnet(o), cmp.Or(o.Docker.GetName(), o.Name), cmp.Or(n.Docker.GetName(), n.Name))
		}
	}
	return nil
}
