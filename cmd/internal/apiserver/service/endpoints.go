package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/apiserver/publish"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/balancer"
	"github.com/overlayd/overlayd/cmd/internal/discovery/directory"
	"github.com/overlayd/overlayd/cmd/internal/netpolicy"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

const (
	// aliasVersion is the cluster version that introduced aliases.
	aliasVersion = 2
	// releaseTime limits the removal of an endpoint that could not be attached.
	releaseTime = 5 * time.Second
)

// AddEndpoint leases addresses, creates the interface, and confirms the lease. With this order, a failure at any step
// neither duplicates nor leaks an address.
//
// If the namespace already has an endpoint with that name and these addresses, AddEndpoint returns it. If the
// container of such an endpoint is gone, the new one gets its addresses.
func (s *Service) AddEndpoint(ctx context.Context, req *overlaydv1.AddEndpointRequest) (*overlaydv1.AddEndpointResponse, error) {
	leaderless, err := s.agent.IPAM.Leaderless(ctx)
	if err != nil {
		return nil, err
	}
	if leaderless && s.needsLeader(req) && s.cp.Fresh(ctx) == nil { // at boot, an election may take longer than leaderless waits
		s.agent.IPAM.LeaderIsBack()
		leaderless = false
	}
	n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
	if err != nil {
		return nil, err
	}
	ns, err := s.agent.Table.Host.Identify(req.Netns)
	switch {
	case errors.Is(err, link.ErrNoNamespace):
		return nil, api.Errorf(api.NotFound, "netns", "there is no network namespace %q on this host: create it, for instance with `ip netns add`, or give its path", req.Netns)
	case err != nil:
		return nil, api.Errorf(api.Refused, "netns", "%w", err)
	case s.agent.Table.Host.IsMistake(req.Netns, ns):
		return nil, api.Errorf(api.Invalid, "netns", "%s is the network namespace of the host itself: give that of the container, or /proc/1/ns/net if you mean the host", req.Netns)
	}
	if err := s.checkDisjoint(n, req.Netns); err != nil {
		return nil, err
	}
	if len(req.Publish) > 0 && n.Docker != nil {
		return nil, dockerPublishes(n)
	}
	if len(req.Publish) > 0 && !n.WayOut && !req.PublishHeld {
		return nil, api.Errorf(api.Refused, "publish", "network %s is internal, so it cannot publish ports: run `overlayctl network update %s --internal=false`", n.Name, n.Name)
	}
	if req.AliasesOptional && s.cp.Tables().Rules() < aliasVersion {
		req.Aliases = nil
	}
	labels, err := netpolicy.EditLabels(nil, req.Labels, nil)
	if err != nil {
		return nil, err
	}
	self, _ := s.cp.Self()
	add := &statev1.AddEndpoint{
		Network: n.Id, Node: self, Name: req.Name, Ips: req.Ips, Aliases: req.Aliases, AllowAddresses: req.AllowAddresses, Router: req.Router,
		AllowMacs: convert.MACs(req.AllowMacs),
	}
	if req.Mac != "" {
		mac, err := addr.ParseMAC(req.Mac)
		if err != nil {
			return nil, api.Errorf(api.Invalid, "mac", "%q is not a MAC address", req.Mac)
		}
		add.Mac = mac[:]
	}

	// The same request may come twice at once, from a client that did not wait for the answer.
	var turns []string
	if mac := ipam.MACOf(add); mac != nil {
		turns = append(turns, n.Id+" "+convert.MACText(mac))
	}
	if req.Name != "" {
		turns = append(turns, n.Id+" "+req.Name)
	}
	end, err := s.turns.take(ctx, turns...)
	if err != nil {
		return nil, err
	}
	defer end()
	if !leaderless {
		s.agent.Registrar.RegisterLost(ctx)
	}
	if e, err := s.makeRoom(ctx, req, add, ns, leaderless); e != nil || err != nil {
		return e, err
	}
	lease := ipam.Request{AddEndpoint: add, Leaderless: leaderless, FailFast: true}
	if n.Ingress && req.Interface == balancer.IngressInterface && req.Name == "" && len(req.Ips)+len(req.Aliases) == 0 { // a task
		lease.Provisional = s.agent.Provisional.Lease
	}
	e, warnings, err := s.agent.IPAM.Lease(ctx, lease)
	if err != nil {
		return nil, err
	}
	got, err := s.agent.Attach(ctx, e, endpoint.Data{
		NetNS: req.Netns, Namespace: ns, Interface: req.Interface, PortsHeld: req.PublishHeld, CNIConfig: req.CniConfig, Identity: endpoint.Identity{Labels: labels},
	})
	if err != nil {
		return nil, errors.Join(api.Errorf(api.Refused, "netns", "attach %s to %s: %w", req.Netns, n.Name, err), s.release(e.Id))
	}
	if len(req.Publish) > 0 {
		ports, closed, err := s.publishFirst(ctx, e.Id, req)
		if err != nil {
			return nil, errors.Join(err, s.release(e.Id))
		}
		if len(closed) > 0 {
			warnings = append(warnings, standbyWarning(n, closed))
			s.log.Info("a container's ports are not published yet", "endpoint", cmp.Or(e.Name, e.Id), "reason", standbyWarning(n, closed))
		}
		got.Published = ports
	}
	if n.Docker != nil && n.WayOut {
		warnings = append(warnings, fmt.Sprintf("Docker created network %s, so only Docker's containers have egress there: for egress, also attach the namespace to a network from `overlayctl network create`", n.Name))
	}
	done, err := s.confirmed(ctx, e, got)
	if err == nil {
		done.Warnings = warnings
	}
	if n.ServiceAddresses {
		s.agent.Balance(ctx, req.Netns)
	}
	return done, err
}

// dockerPublishes refuses a port on a network that Docker created, where hosts have no gateway interface.
func dockerPublishes(n *statev1.Network) error {
	return api.Errorf(api.Refused, "publish", "Docker created network %s, so only Docker can publish ports there: use `docker run -p`, or a network from `overlayctl network create`", n.Name)
}

// needsLeader reports whether the local replica would reject a request that the managers may grant. That happens if it
// lacks the network, or if the container's name or address still belongs to its endpoint from before a reboot.
func (s *Service) needsLeader(req *overlaydv1.AddEndpointRequest) bool {
	n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
	if err != nil {
		return true
	}
	return slices.ContainsFunc(s.agent.Table.On(n.Id), func(r *endpoint.Record) bool {
		if wanted := req.Name != "" && r.Name == req.Name || convert.Overlap(req.Ips, r.IPs); !wanted {
			return false
		}
		r = s.agent.Table.Locate(r.ID)
		return r != nil && r.Link == endpoint.Absent
	})
}

// confirmed tells the managers that an endpoint is attached, and returns the response to the request.
func (s *Service) confirmed(ctx context.Context, e *statev1.Endpoint, got vtep.Attached) (*overlaydv1.AddEndpointResponse, error) {
	var err error
	if e.LeaseEnd != nil {
		err = s.agent.Registrar.Confirm(ctx, e.Id)
	}
	if r, refused := errors.AsType[controlplane.Refusal](err); refused {
		return nil, errors.Join(convert.APIError(r), s.agent.Forget(e.Id))
	}
	if err != nil {
		// The interface works. The agent keeps telling the managers, and registers the endpoint again if they have
		// removed it meanwhile.
		s.log.Warn("an endpoint is attached, but not confirmed yet", "endpoint", e.Id, "error", err)
	}
	if now := s.agent.Table.Local(s.cp.Tables().Endpoint(e.Id)); now != nil {
		e = now
	}
	return &overlaydv1.AddEndpointResponse{Endpoint: s.showEndpoint(e, map[string]vtep.Attached{e.Id: got})}, nil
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
		return nil, api.Errorf(api.Refused, "labels", "%s is not attached on this host: run this on node %s", convert.Title(e), s.cp.Tables().Node(e.Node).GetName())
	case r.Handover:
		return nil, api.Errorf(api.Refused, "labels", "%s has the labels of its Docker container: set them with `docker run --label`", convert.Title(e))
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
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("disallow_macs[%d]", i), "it is not allowed %s: see `overlayctl endpoint ls`", m)
		}
		macs = slices.Delete(macs, at, at+1)
	}
	all := slices.Clone(e.AllowAddresses)
	for i, p := range req.DisallowAddresses {
		at := slices.Index(all, p)
		if at < 0 {
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("disallow_addresses[%d]", i), "it is not allowed %s: see `overlayctl endpoint ls`", withoutLength([]string{p})[0])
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
		return nil, nil, api.Errorf(api.NotFound, "endpoint", "network %s has no endpoint %q: see `overlayctl endpoint ls %s`", n.Name, name, n.Name)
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

// occupies compares an endpoint of this host with the namespace of a new container. same means that its interface is
// in that namespace. free means that its container is gone, or not known here.
func (s *Service) occupies(id, netns string, ns link.Identity) (same, free bool) {
	r := s.agent.Table.Locate(id)
	if r == nil || r.Vacated() || r.Link == endpoint.Absent {
		return false, true
	}
	return r.Namespace == ns, r.Link != endpoint.Unknown && r.Namespace != ns && r.NetNS == netns // another namespace has the name now
}

// conflicting returns the endpoints of this host that have the name or an address of a new one.
func (s *Service) conflicting(add *statev1.AddEndpoint) []*statev1.Endpoint {
	t := s.cp.Tables()
	var all []*statev1.Endpoint
	if add.Name != "" {
		all = append(all, t.EndpointByName(add.Network, add.Name))
	}
	for _, ip := range convert.Addrs(add.Ips) {
		all = append(all, t.EndpointByIP(add.Network, ip))
	}
	if add.Mac != nil {
		all = append(all, slices.DeleteFunc(t.Endpoints(add.Network, add.Node), func(e *statev1.Endpoint) bool { return !slices.Equal(e.Mac, add.Mac) })...)
	}
	all = slices.DeleteFunc(all, func(e *statev1.Endpoint) bool { return e == nil || e.Node != add.Node })
	slices.SortFunc(all, func(a, b *statev1.Endpoint) int { return strings.Compare(a.Id, b.Id) })
	return slices.CompactFunc(all, func(a, b *statev1.Endpoint) bool { return a.Id == b.Id })
}

// makeRoom checks the endpoints of this host that conflict with a new one. If one of them is exactly what was
// requested, it is the answer. Those whose containers are gone are removed, unless the managers are silent. The
// managers refuse any other conflict.
func (s *Service) makeRoom(ctx context.Context, req *overlaydv1.AddEndpointRequest, add *statev1.AddEndpoint, ns link.Identity, leaderless bool) (*overlaydv1.AddEndpointResponse, error) {
	for _, e := range s.conflicting(add) {
		named := req.Name != "" && e.Name == req.Name
		same, free := s.occupies(e.Id, req.Netns, ns)
		if free && !named && e.LeaseEnd != nil {
			continue // another request is about to attach it
		}
		switch {
		case same && e.Name == req.Name && (req.Mac == "" || convert.MACText(e.Mac) == req.Mac) && convert.Subset(req.Ips, e.Ips):
			got, err := s.agent.Check(ctx, e.Id, req.Interface)
			if errors.Is(err, agent.ErrOtherInterface) {
				continue
			}
			if err != nil {
				return nil, api.Errorf(api.Refused, "netns", "attach %s again: %w", req.Netns, err)
			}
			if len(req.Aliases) > 0 {
				if err := SetAliases(ctx, s.cp, e.Id, req.Aliases); err != nil {
					return nil, convert.APIError(err)
				}
			}
			relabel, err := s.relabel(e, req.Labels, nil)
			if err == nil {
				err = cmp.Or(s.permitAgain(ctx, e, add), relabel())
			}
			if err != nil {
				return nil, err
			}
			return s.confirmed(ctx, e, got)
		case free && !leaderless && !endpoint.Idle(e): // IPAM.Propose reclaims idle endpoints
			s.log.Info("attached a new container in place of one that is gone", "endpoint", cmp.Or(e.Name, e.Id), "netns", req.Netns)
			if err := s.agent.Remove(ctx, e.Id); err != nil {
				return nil, convert.APIError(err)
			}
			if named && len(req.Ips) == 0 && req.Mac == "" {
				add.Ips, add.Mac = e.Ips, e.Mac
			}
		}
	}
	return nil, nil
}

// permitAgain gives an existing endpoint the requested permissions, if there are any.
func (s *Service) permitAgain(ctx context.Context, e *statev1.Endpoint, add *statev1.AddEndpoint) error {
	update := &statev1.UpdateEndpoint{
		Id:             e.Id,
		AllowAddresses: &statev1.Addresses{Prefixes: append(slices.Clone(e.AllowAddresses), add.AllowAddresses...)},
		AllowMacs:      &statev1.MACs{Macs: append(slices.Clone(e.AllowMacs), add.AllowMacs...)},
	}
	if add.Router {
		update.Router = &add.Router
	}
	if len(add.AllowAddresses)+len(add.AllowMacs) == 0 && !add.Router {
		return nil
	}
	_, err := s.agent.IPAM.Propose(ctx, e.Network, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}})
	return convert.APIError(err)
}

// release removes an endpoint that could not be attached. If that fails, its lease expires or the managers are notified
// later.
func (s *Service) release(id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
	defer cancel()
	if err := s.agent.Remove(ctx, id); !errors.Is(err, agent.ErrDeferred) {
		return convert.APIError(err)
	}
	return nil
}

// showEndpoint converts an endpoint for the API. here has the interfaces of this host.
func (s *Service) showEndpoint(e *statev1.Endpoint, here map[string]vtep.Attached) *overlaydv1.Endpoint {
	t := s.cp.Tables()
	out := &overlaydv1.Endpoint{
		Id: e.Id, NetworkId: e.Network, Name: e.Name, Ips: e.Ips, Mac: convert.MACText(e.Mac), NodeId: e.Node,
		Generation: e.Generation, Status: api.EndpointAttached, Aliases: e.Aliases, Host: e.Host,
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
	network, node := "", ""
	if req.Network != "" {
		n, err := FindNetwork(s.cp.Tables(), "network", req.Network)
		if err != nil {
			return nil, err
		}
		network = n.Id
	}
	if req.Node == api.ThisNode {
		node = self
	} else if req.Node != "" {
		n, err := FindNode(s.cp.Tables(), "node", req.Node)
		if err != nil {
			return nil, err
		}
		node = n.Id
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
