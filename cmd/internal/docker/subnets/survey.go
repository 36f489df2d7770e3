package subnets

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"

	"connectrpc.com/connect"

	"github.com/overlayd/overlayd/cmd/internal/agent/hostaddr"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/link"
)

// mostUsed limits the prefixes in an answer. A subnet that is suggested in spite of a further one is refused when it is tried.
const mostUsed = 10_000

// Host is what one Docker host has answered.
type Host struct {
	ID, Name string
	*peerv1.SurveySubnetsResponse
}

// Survey has the addresses that a cluster and its Docker hosts use.
type Survey struct {
	Hosts   []Host         // this one first
	Unknown []string       // names of the nodes that have not answered
	Cluster []netip.Prefix // the subnets of the networks, and the addresses of the nodes
}

// Surveyor makes surveys, and answers those of other nodes.
type Surveyor struct {
	cluster *controlplane.Node
	engine  dockerapi.Client

	// known is nil while the engine does not answer. A survey must not call it, because it may hold locks while it waits for the driver.
	known atomic.Pointer[[]dockerapi.Network]
}

// New returns a Surveyor that knows nothing of the engine yet.
func New(cluster *controlplane.Node, engine dockerapi.Client) *Surveyor {
	return &Surveyor{cluster: cluster, engine: engine}
}

// Remember records the engine's networks.
func (s *Surveyor) Remember(networks []dockerapi.Network) { s.known.Store(&networks) }

// Forget records that the engine does not answer.
func (s *Surveyor) Forget() { s.known.Store(nil) }

// Ask surveys all Docker hosts. Each also checks the subnets of a new network, if there are any.
func (s *Surveyor) Ask(ctx context.Context, subnets []netip.Prefix) (*Survey, error) {
	answers, err := s.cluster.SurveySubnets(ctx, &peerv1.SurveySubnetsRequest{Subnets: convert.Texts(subnets)})
	if err != nil {
		return nil, err
	}
	t := s.cluster.Tables()
	self, _ := s.cluster.Self()
	survey := &Survey{Hosts: []Host{{self, t.Node(self).GetName(), s.describe(subnets)}}}
	for _, a := range answers {
		if a.Err != nil {
			survey.Unknown = append(survey.Unknown, a.Node.Name)
			continue
		}
		survey.Hosts = append(survey.Hosts, Host{a.Node.Id, a.Node.Name, a.Answer})
	}
	for _, n := range t.Networks() {
		survey.Cluster = append(survey.Cluster, convert.Prefixes(n.Subnets)...)
	}
	for _, n := range t.Nodes() {
		survey.Cluster = append(survey.Cluster, convert.HostPrefixes(n.Addresses)...)
	}
	return survey, nil
}

// SurveySubnets implements overlayd.peer.v1.DockerHostService.
func (s *Surveyor) SurveySubnets(_ context.Context, req *peerv1.SurveySubnetsRequest) (*peerv1.SurveySubnetsResponse, error) {
	if len(req.Subnets) > 2 {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("subnets: give at most one of each address family"))
	}
	var subnets []netip.Prefix
	for _, text := range req.Subnets {
		subnet, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, err)
		}
		subnets = append(subnets, subnet)
	}
	return s.describe(subnets), nil
}

// describe returns the answer of this host.
func (s *Surveyor) describe(subnets []netip.Prefix) *peerv1.SurveySubnetsResponse {
	host, res := hostaddr.Local{}.Survey(), new(peerv1.SurveySubnetsResponse)
	for _, subnet := range subnets {
		if conflict := conflictOf(subnet, host.Servers); conflict != "" {
			res.Subnet, res.Conflict = subnet.String(), conflict
			break
		}
	}
	used := slices.DeleteFunc(host.Used(), func(p netip.Prefix) bool { return !slices.ContainsFunc(privateRanges(), p.Overlaps) })
	res.Used = convert.Texts(used[:min(len(used), mostUsed)])
	if networks := s.known.Load(); networks != nil {
		res.EngineRuns = true
		res.GatewayBridge = gatewayBridgeOf(*networks)
	}
	return res
}

// conflictOf says what a route to a subnet would hide on this host, or returns "". Gateway interfaces do not count: the cluster knows
// their subnets, and that of a removed network is about to go.
func conflictOf(subnet netip.Prefix, servers []hostaddr.Server) string {
	if route := link.ShadowedRoute(subnet, ruleset.DevicePrefix+"*"); route != "" {
		return "the route " + route
	}
	for _, server := range servers {
		if subnet.Contains(server.Address) {
			return fmt.Sprintf("the %s %v", server.Role, server.Address)
		}
	}
	return ""
}

func gatewayBridgeOf(networks []dockerapi.Network) string {
	for _, n := range networks {
		for _, subnet := range n.Subnets() {
			if n.Name == dockerapi.GatewayBridge && subnet.Addr().Is4() {
				return subnet.String()
			}
		}
	}
	return ""
}

// ChooseGatewaySubnet implements overlayd.v1.DockerService.
func (s *Surveyor) ChooseGatewaySubnet(
	ctx context.Context, _ *overlaydv1.ChooseGatewaySubnetRequest,
) (*overlaydv1.ChooseGatewaySubnetResponse, error) {
	pools, err := s.engine.AddressPools(ctx)
	if err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, fmt.Errorf("read the engine's address pools: %w", err))
	}
	if err := s.cluster.Fresh(ctx); err != nil { // a host that has just joined may lack the networks
		return nil, convert.APIError(err)
	}
	survey, err := s.Ask(ctx, nil)
	if err != nil {
		return nil, convert.APIError(err)
	}
	res := &overlaydv1.ChooseGatewaySubnetResponse{Others: convert.Texts(survey.otherBridges())}
	if subnet, ok := survey.GatewayBridge(pools); ok {
		res.Subnet = subnet.String()
	}
	return res, nil
}
