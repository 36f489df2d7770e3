package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/apiserver/publish"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/directory"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep"
)

// dockerPublishes refuses a port on a network that Docker created, where hosts have no gateway interface.
func dockerPublishes(n *statev1.Network) error {
	return api.Errorf(api.Refused, "publish",
		"Docker created network %s, so only Docker can publish ports there: "+
			"use `docker run -p`, or a network from `overlayctl network create`",
		n.Name)
}

// UpdateEndpoint changes the published ports, the permissions and the labels of an endpoint, either all or nothing.
func (s *Service) UpdateEndpoint(ctx context.Context, req *overlaydv1.UpdateEndpointRequest) (*overlaydv1.UpdateEndpointResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	n, e, err := s.endpointNamed(req.Network, req.Endpoint)
	if err != nil {
		return nil, err
	}
	if len(req.Publish) > 0 && n.Docker != nil {
		return nil, dockerPublishes(n)
	}
	permit, err := permitted(e, req)
	if err != nil {
		return nil, err
	}
	relabel, err := s.relabel(e, req.Labels, req.RemoveLabels)
	if err != nil {
		return nil, err
	}
	undo := func() error { return nil }
	if len(req.Publish)+len(req.Unpublish) > 0 {
		undo, err = s.republish(ctx, e, req)
		if err != nil {
			return nil, err
		}
	}
	if permit != nil {
		res, err := s.agent.IPAM.Propose(ctx, e.Network, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: permit}})
		if err != nil {
			return nil, errors.Join(convert.APIError(err), undo())
		}
		e = res.Endpoint
		if s.agent.CatchUp(ctx) != nil {
			s.log.Debug("an endpoint is changed, but this host has not followed yet", "endpoint", e.Id)
		}
	}
	if err := relabel(); err != nil {
		return nil, err
	}
	return &overlaydv1.UpdateEndpointResponse{Endpoint: s.showEndpoint(e, s.agent.Attached())}, nil
}

// relabel checks a change of an endpoint's labels, and returns the function that makes it.
func (s *Service) relabel(e *statev1.Endpoint, set, remove []string) (func() error, error) {
	r := s.agent.Table.Get(e.Id)
	switch {
	case len(set)+len(remove) == 0:
		return func() error { return nil }, nil
	case r == nil:
		return nil, api.Errorf(api.Refused, "labels",
			"%s is not attached on this host: run this on node %s", convert.Title(e), s.cp.Tables().Node(e.Node).GetName())
	case r.Handover:
		return nil, api.Errorf(api.Refused, "labels",
			"%s has the labels of its Docker container: set them with `docker run --label`", convert.Title(e))
	}
	labels, err := netpolicy.EditLabels(r.Identity.Labels, set, remove)
	return func() error { return s.agent.Policies.Describe(map[string]endpoint.Identity{e.Id: {Labels: labels}}) }, err
}

// permitted returns the command that changes the permissions of an endpoint; nil if they stay the same.
func permitted(e *statev1.Endpoint, req *overlaydv1.UpdateEndpointRequest) (*statev1.UpdateEndpoint, error) {
	if len(req.AllowAddresses)+len(req.DisallowAddresses)+len(req.AllowMacs)+len(req.DisallowMacs) == 0 && req.Router == nil {
		return nil, nil
	}
	macs := convert.MACTexts(e.AllowMacs)
	for i, m := range req.DisallowMacs {
		at := slices.Index(macs, m)
		if at < 0 {
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("disallow_macs[%d]", i),
				"it is not allowed %s: see `overlayctl endpoint ls`", m)
		}
		macs = slices.Delete(macs, at, at+1)
	}
	all := slices.Clone(e.AllowAddresses)
	for i, p := range req.DisallowAddresses {
		at := slices.Index(all, p)
		if at < 0 {
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("disallow_addresses[%d]", i),
				"it is not allowed %s: see `overlayctl endpoint ls`", withoutLength([]string{p})[0])
		}
		all = slices.Delete(all, at, at+1)
	}
	return &statev1.UpdateEndpoint{
		Id: e.Id, Router: req.Router, AllowAddresses: &statev1.Addresses{Prefixes: append(all, req.AllowAddresses...)},
		AllowMacs: &statev1.MACs{Macs: convert.MACs(append(macs, req.AllowMacs...))},
	}, nil
}

// endpointNamed finds an endpoint, and its network, by their names or IDs.
func (s *Service) endpointNamed(network, name string) (*statev1.Network, *statev1.Endpoint, error) {
	n, err := FindNetwork(s.cp.Tables(), "network", network)
	if err != nil {
		return nil, nil, err
	}
	t := s.cp.Tables()
	e := s.agent.Table.Local(cmp.Or(t.Endpoint(name), t.EndpointByName(n.Id, name)))
	if e == nil || e.Id != name && e.Name != name { // another container has taken the endpoint
		e = s.agent.Table.Local(t.Endpoint(s.unreported(n.Id, name)))
	}
	if e == nil {
		if all := containersNamed(t, n, name); len(all) == 1 {
			e = all[0]
		}
	}
	if e == nil || e.Network != n.Id {
		return nil, nil, api.Errorf(api.NotFound, "endpoint",
			"network %s has no endpoint %q: see `overlayctl endpoint ls %s`", n.Name, name, n.Name)
	}
	return n, e, nil
}

// unreported returns the ID of the endpoint that a container of this host has named without the managers, or "".
func (s *Service) unreported(network, name string) string {
	for _, r := range s.agent.Table.On(network) {
		if r.Registration == endpoint.Unreported && r.Link != endpoint.Removed && r.Name == name && name != "" {
			return r.ID
		}
	}
	return ""
}

// SetAliases replaces the aliases of an endpoint.
func SetAliases(ctx context.Context, cp ipam.Cluster, id string, names []string) error {
	if slices.Equal(slices.Sorted(slices.Values(names)), cp.Tables().Endpoint(id).GetAliases()) {
		return nil
	}
	_, err := cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{
		UpdateEndpoint: &statev1.UpdateEndpoint{Id: id, Aliases: &statev1.Aliases{Names: names}},
	}})
	return err
}

// showEndpoint converts an endpoint for the API. here has the interfaces of this host.
func (s *Service) showEndpoint(e *statev1.Endpoint, here map[string]vtep.Attached) *overlaydv1.Endpoint {
	t := s.cp.Tables()
	out := &overlaydv1.Endpoint{
		Id: e.Id, NetworkId: e.Network, Name: e.Name, Ips: e.Ips, Mac: convert.MACText(e.Mac), NodeId: e.Node,
		Generation: e.Generation, Status: api.EndpointAttached, Aliases: convert.Aliases(e), Host: e.Host,
		AllowAddresses: withoutLength(e.AllowAddresses), Router: e.Router, AllowMacs: convert.MACTexts(e.AllowMacs),
		Network: t.Network(e.Network).GetName(), Node: t.Node(e.Node).GetName(),
		Container: e.Container.GetName(), Services: e.Container.GetServices(), Labels: e.Traits.GetLabels(),
	}
	if r := s.agent.Table.Get(e.Id); r != nil && !r.Handover {
		out.Labels = netpolicy.LabelTexts(r.Identity.Labels, nil)
	}
	if e.LeaseEnd != nil {
		out.Status = api.EndpointPending
	}
	if a, ok := here[e.Id]; ok {
		out.Netns, out.Interface, out.Mtu = a.NetNS, a.Interface, uint32(a.MTU)
		if r := s.resolver(e); r.IsValid() {
			out.Resolver = r.String()
		}
		if a.Router {
			out.Netns = "" // this host's own
		}
		out.Published = publish.List(a.Published)
	}
	return out
}

// resolver returns the address at which an endpoint of this host finds the DNS server of its network, if there is one.
func (s *Service) resolver(e *statev1.Endpoint) netip.Addr {
	if r := s.agent.Table.Get(e.Id); r != nil && s.agent.DNS.Serves(e.Network) {
		return directory.ResolverOf(r)
	}
	return netip.Addr{}
}

// withoutLength formats prefixes, omitting the length of single addresses.
func withoutLength(prefixes []string) []string {
	out := slices.Clone(prefixes)
	for i, s := range out {
		if p, err := netip.ParsePrefix(s); err == nil && p.IsSingleIP() {
			out[i], _, _ = strings.Cut(s, "/")
		}
	}
	return out
}

// ListEndpoints returns one page of endpoints.
func (s *Service) ListEndpoints(ctx context.Context, req *overlaydv1.ListEndpointsRequest) (*overlaydv1.ListEndpointsResponse, error) {
	self, _ := s.cp.Self()
	if self == "" {
		return nil, api.ErrNotMember()
	}
	if req.Node != api.ThisNode {
		if err := s.fresh(ctx); err != nil {
			return nil, err
		}
	}
	network, node, err := s.endpointFilter(req, self)
	if err != nil {
		return nil, err
	}
	var all []*statev1.Endpoint
	for _, e := range s.cp.Tables().Endpoints(network, node) {
		e = s.agent.Table.Local(e)
		if e != nil {
			all = append(all, e)
		}
	}
	at, found := slices.BinarySearchFunc(all, req.PageToken, func(e *statev1.Endpoint, id string) int { return strings.Compare(e.Id, id) })
	if found {
		at++
	}
	page := all[at:min(at+int(req.PageSize), len(all))]
	here, bare := s.agent.Attached(), s.agent.Detached()
	res := &overlaydv1.ListEndpointsResponse{}
	for _, e := range page {
		x := s.showEndpoint(e, here)
		if bare[e.Id] != nil {
			x.Status = api.EndpointDetached
		}
		res.Endpoints = append(res.Endpoints, x)
	}
	if at+len(page) < len(all) && len(page) > 0 {
		res.NextPageToken = page[len(page)-1].Id
	}
	return res, nil
}

// endpointFilter returns the IDs of the network and the node that a listing is limited to. An empty ID matches all.
func (s *Service) endpointFilter(req *overlaydv1.ListEndpointsRequest, self string) (network, node string, err error) {
	if req.Network != "" {
		n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
		if err != nil {
			return "", "", err
		}
		network = n.Id
	}
	switch req.Node {
	case "":
		return network, "", nil
	case api.ThisNode:
		return network, self, nil
	}
	n, err := FindNode(s.cp.Tables(), "node", req.Node)
	if err != nil {
		return "", "", err
	}
	return network, n.Id, nil
}

// RemoveEndpoint removes an endpoint, and its interface if it is local. For a local endpoint, the managers may be
// notified later. A gateway interface is removed only with its host's last container on the network.
func (s *Service) RemoveEndpoint(ctx context.Context, req *overlaydv1.RemoveEndpointRequest) (*overlaydv1.RemoveEndpointResponse, error) {
	leaderless, err := s.agent.IPAM.Leaderless(ctx)
	if err != nil {
		return nil, err
	}
	n, e, err := s.endpointNamed(req.Network, req.Endpoint)
	if err != nil {
		return nil, err
	}
	if e.Host && convert.InBridgeMode(n) {
		return nil, api.Errorf(api.Refused, "endpoint",
			"each Docker host keeps its address on %s, which is in bridge mode: remove the network in Docker instead", n.Name)
	}
	if e.Host {
		s.gateways.ask(e.Id)
	} else if err := s.agent.Remove(ctx, e.Id); err != nil && !errors.Is(err, agent.ErrDeferred) {
		return nil, convert.APIError(err)
	}
	gone := false
	if !leaderless {
		gone, err = s.gateways.finish(ctx, s.cp, n.Id, e.Node)
		if err != nil {
			s.log.Debug("cannot remove a gateway interface now; its host will release it", "network", n.Name, "error", err)
		}
	}
	if e.Host && !gone {
		return &overlaydv1.RemoveEndpointResponse{Deferred: new(true)}, nil
	}
	return &overlaydv1.RemoveEndpointResponse{}, nil
}
