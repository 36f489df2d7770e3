package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/cmd/internal/publish"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// leaseTime is how long an endpoint keeps its addresses without being attached.
const leaseTime = time.Minute

// AddEndpoint leases addresses, creates the interface, and confirms the lease. In this order, an error on the way
// leaves no address that is used twice or never freed.
//
// If the namespace already has an endpoint with that name and these addresses, AddEndpoint returns it. If the
// container of such an endpoint is gone, the new one gets its addresses.
func (s *Service) AddEndpoint(ctx context.Context, req *overlaydv1.AddEndpointRequest) (*overlaydv1.AddEndpointResponse, error) {
	silent, err := s.follow.silent(ctx)
	if err != nil {
		return nil, err
	}
	if silent && s.needsLeader(req) && s.cp.Fresh(ctx) == nil { // at boot, an election may take longer than silent waits
		s.follow.stock.silence.Store(nil)
		silent = false
	}
	n, err := s.networkNamed("network", req.Network)
	if err != nil {
		return nil, err
	}
	ns, err := identityOf(req.Netns)
	switch {
	case errors.Is(err, link.ErrNoNamespace):
		return nil, api.Errorf(api.NotFound, "netns", "there is no network namespace %q on this host: create it, for instance with `ip netns add`, or give its path", req.Netns)
	case err != nil:
		return nil, api.Errorf(api.Refused, "netns", "%w", err)
	case s.follow.isHost(req.Netns, ns):
		return nil, api.Errorf(api.Invalid, "netns", "%s is the network namespace of the host itself: give that of the container, or /proc/1/ns/net if you mean the host", req.Netns)
	}
	if len(req.Publish) > 0 && !n.WayOut && !req.PublishHeld {
		return nil, api.Errorf(api.Refused, "publish", "network %s has no way out, and so none in: give it one by `overlayctl network update %s --internal=false`", n.Name, n.Name)
	}
	if req.AliasesOptional && s.cp.Tables().Rules() < aliasRules {
		req.Aliases = nil
	}
	self, _ := s.cp.Self()
	add := &statev1.AddEndpoint{
		Network: n.Id, Node: self, Name: req.Name, Ips: req.Ips, Aliases: req.Aliases, AllowAddresses: req.AllowAddresses, Router: req.Router,
		AllowMacs: macsOf(req.AllowMacs),
	}
	mac := addr.MAC{}
	switch {
	case req.Mac != "":
		if mac, err = addr.ParseMAC(req.Mac); err != nil {
			return nil, api.Errorf(api.Invalid, "mac", "%q is no MAC address", req.Mac)
		}
	case len(req.Ips) > 0:
		mac = macFor(n.Id, req.Ips[0])
	default:
		mac = randomMAC()
	}
	add.Mac = mac[:]

	// The same request may come twice at once, from a client that did not wait for the answer.
	turns := []string{n.Id + " " + mac.String()}
	if req.Name != "" {
		turns = append(turns, n.Id+" "+req.Name)
	}
	end, err := s.turns.take(ctx, turns...)
	if err != nil {
		return nil, err
	}
	defer end()
	if !silent {
		s.follow.claim(ctx)
	}
	if e, err := s.makeRoom(ctx, req, add, ns, silent); e != nil || err != nil {
		return e, err
	}
	var e *statev1.Endpoint
	var warnings []string
	if silent && !req.Router && len(req.AllowAddresses)+len(req.AllowMacs) == 0 { // other hosts have to know its permissions first
		if e, err = s.stocked(n, req); err != nil {
			return nil, err
		}
	}
	if e != nil {
		warnings = []string{"the managers have no leader; others find the endpoint by its address, and by its name when there is a leader again"}
	} else {
		add.LeaseEnd = timestamppb.New(time.Now().Add(leaseTime))
		res, err := s.follow.propose(ctx, n.Id, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
		if err != nil {
			return nil, known(err)
		}
		e = res.Endpoint
		if err := s.follow.LeasePort(ctx, n); err != nil {
			warnings = append(warnings, fmt.Sprintf("it has no way out, since this host got no address on %s: %s", n.Name, textOf(known(err))))
		}
	}
	got, err := s.follow.begin(ctx, e, &attachment{NetNS: req.Netns, Namespace: ns, Interface: req.Interface, PortsHeld: req.PublishHeld})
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
	done, err := s.confirmed(ctx, e, got)
	if err == nil {
		done.Warnings = warnings
	}
	return done, err
}

// needsLeader reports whether this node's copy alone would refuse a request that the managers may grant: the copy lacks the network,
// or the container's name or address still belongs to its endpoint from before a reboot.
func (s *Service) needsLeader(req *overlaydv1.AddEndpointRequest) bool {
	n, err := s.networkNamed("network", req.Network)
	if err != nil {
		return true
	}
	s.follow.mu.Lock()
	defer s.follow.mu.Unlock()
	return slices.ContainsFunc(s.follow.list(), func(a *attachment) bool {
		wanted := req.Name != "" && a.Name == req.Name || slices.ContainsFunc(req.Ips, func(ip string) bool { return slices.Contains(a.IPs, ip) })
		return wanted && a.Network == n.Id && !a.Removing && s.follow.locate(a) == absent
	})
}

// stocked returns an endpoint of this host's stock for a new container; nil if there is none. It checks with this
// node's copy what the managers would refuse.
func (s *Service) stocked(n *statev1.Network, req *overlaydv1.AddEndpointRequest) (*statev1.Endpoint, error) {
	e := s.follow.fromStock(n.Id, wish{name: req.Name, mac: req.Mac, ips: req.Ips})
	for _, o := range s.cp.Tables().Endpoints(n.Id, "") {
		if o = s.follow.asHere(o); o == nil || o.Id == e.GetId() {
			continue
		}
		for i, ip := range req.Ips {
			if slices.Contains(o.Ips, ip) {
				return nil, api.Errorf(api.Exists, fmt.Sprintf("ips[%d]", i), "%s belongs to endpoint %s: choose another one, or none to have one allocated", ip, cmp.Or(o.Name, o.Id))
			}
		}
		if req.Name != "" && o.Name == req.Name {
			if e != nil {
				s.follow.putBack(e.Id)
			}
			return nil, api.Errorf(api.Exists, "name", "%s is the name of endpoint %s on this network: choose another one, or remove that endpoint", o.Name, o.Id)
		}
	}
	if e != nil {
		e.Name, e.Aliases, e.Spare = req.Name, req.Aliases, false
	}
	return e, nil
}

// confirmed tells the managers that an endpoint is attached, and returns the response to the request.
func (s *Service) confirmed(ctx context.Context, e *statev1.Endpoint, got vtep.Attached) (*overlaydv1.AddEndpointResponse, error) {
	var err error
	if e.LeaseEnd != nil {
		err = s.follow.Confirm(ctx, e.Id)
	}
	if r, refused := errors.AsType[controlplane.Refusal](err); refused {
		return nil, errors.Join(known(r), s.follow.Detach(e.Id))
	}
	if err != nil {
		// The interface works. The follower keeps telling the managers, and claims the endpoint again if they have
		// removed it meanwhile.
		s.log.Warn("an endpoint is attached, but not confirmed yet", "endpoint", e.Id, "error", err)
	}
	if now := s.follow.asHere(s.cp.Tables().Endpoint(e.Id)); now != nil {
		e = now
	}
	return &overlaydv1.AddEndpointResponse{Endpoint: s.showEndpoint(e, map[string]vtep.Attached{e.Id: got})}, nil
}

// UpdateEndpoint changes the published ports and the permissions of an endpoint, either all or nothing.
func (s *Service) UpdateEndpoint(ctx context.Context, req *overlaydv1.UpdateEndpointRequest) (*overlaydv1.UpdateEndpointResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	_, e, err := s.endpointNamed(req.Network, req.Endpoint)
	if err != nil {
		return nil, err
	}
	permit, err := permitted(e, req)
	if err != nil {
		return nil, err
	}
	undo := func() error { return nil }
	if len(req.Publish)+len(req.Unpublish) > 0 {
		if undo, err = s.republish(ctx, e, req); err != nil {
			return nil, err
		}
	}
	if permit != nil {
		res, err := s.follow.propose(ctx, e.Network, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: permit}})
		if err != nil {
			return nil, errors.Join(known(err), undo())
		}
		if e = res.Endpoint; s.follow.CatchUp(ctx) != nil {
			s.log.Debug("an endpoint is changed, but this host has not followed yet", "endpoint", e.Id)
		}
	}
	return &overlaydv1.UpdateEndpointResponse{Endpoint: s.showEndpoint(e, s.follow.Attached())}, nil
}

// permitted returns the command that changes the permissions of an endpoint; nil if they stay the same.
func permitted(e *statev1.Endpoint, req *overlaydv1.UpdateEndpointRequest) (*statev1.UpdateEndpoint, error) {
	if len(req.AllowAddresses)+len(req.DisallowAddresses)+len(req.AllowMacs)+len(req.DisallowMacs) == 0 && req.Router == nil {
		return nil, nil
	}
	macs := macTexts(e.AllowMacs)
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
			return nil, api.Errorf(api.NotFound, fmt.Sprintf("disallow_addresses[%d]", i), "it is not allowed %s: see `overlayctl endpoint ls`", plainly([]string{p})[0])
		}
		all = slices.Delete(all, at, at+1)
	}
	return &statev1.UpdateEndpoint{
		Id: e.Id, Router: req.Router, AllowAddresses: &statev1.Addresses{Prefixes: append(all, req.AllowAddresses...)},
		AllowMacs: &statev1.MACs{Macs: macsOf(append(macs, req.AllowMacs...))},
	}, nil
}

// endpointNamed finds an endpoint, and its network, by their names or IDs.
func (s *Service) endpointNamed(network, endpoint string) (*statev1.Network, *statev1.Endpoint, error) {
	n, err := s.networkNamed("network", network)
	if err != nil {
		return nil, nil, err
	}
	t := s.cp.Tables()
	e := t.Endpoint(endpoint)
	if e == nil {
		e = t.EndpointByName(n.Id, endpoint)
	}
	if e == nil {
		e = t.Endpoint(s.follow.untold(n.Id, endpoint))
	}
	e = s.follow.asHere(e)
	if e == nil || e.Network != n.Id {
		return nil, nil, api.Errorf(api.NotFound, "endpoint", "network %s has no endpoint %q: see `overlayctl endpoint ls %s`", n.Name, endpoint, n.Name)
	}
	return n, e, nil
}

// makeRoom checks the endpoints of this host that conflict with a new one. If one of them is exactly what was
// requested, it is the answer. Those whose containers are gone are removed, unless the managers are silent. The
// managers refuse any other conflict.
func (s *Service) makeRoom(ctx context.Context, req *overlaydv1.AddEndpointRequest, add *statev1.AddEndpoint, ns link.Identity, silent bool) (*overlaydv1.AddEndpointResponse, error) {
	for _, e := range s.cp.Tables().Endpoints(add.Network, add.Node) {
		named := req.Name != "" && e.Name == req.Name
		if !named && !slices.ContainsFunc(req.Ips, func(ip string) bool { return slices.Contains(e.Ips, ip) }) && !slices.Equal(e.Mac, add.Mac) {
			continue
		}
		same, free := s.follow.occupies(e.Id, req.Netns, ns)
		if free && !named && e.LeaseEnd != nil {
			continue // somebody is about to attach it
		}
		switch {
		case same && e.Name == req.Name && (req.Mac == "" || macText(e.Mac) == req.Mac) &&
			!slices.ContainsFunc(req.Ips, func(ip string) bool { return !slices.Contains(e.Ips, ip) }):
			got, err := s.follow.Again(ctx, e.Id, req.Interface)
			if errors.Is(err, errOtherInterface) {
				continue
			}
			if err != nil {
				return nil, api.Errorf(api.Refused, "netns", "attach %s again: %w", req.Netns, err)
			}
			if len(req.Aliases) > 0 {
				if err := s.follow.SetAliases(ctx, e.Id, req.Aliases); err != nil {
					return nil, known(err)
				}
			}
			if err := s.permitAgain(ctx, e, add); err != nil {
				return nil, err
			}
			return s.confirmed(ctx, e, got)
		case free && !silent && !idle(e): // what is idle, propose gets
			s.log.Info("attached a new container in place of one that is gone", "endpoint", cmp.Or(e.Name, e.Id), "netns", req.Netns)
			if err := s.follow.Release(ctx, e.Id); err != nil {
				return nil, known(err)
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
	_, err := s.follow.propose(ctx, e.Network, &statev1.Command{Kind: &statev1.Command_UpdateEndpoint{UpdateEndpoint: update}})
	return known(err)
}

// randomMAC returns a locally administered address of one station (IEEE 802, 8.4).
func randomMAC() addr.MAC {
	var mac addr.MAC
	_, _ = rand.Read(mac[:]) // never fails
	mac[0] = mac[0]&^1 | 2
	return mac
}

// macFor returns the MAC address of an endpoint with a chosen IP address. It is always the same, locally
// administered, and of one station (IEEE 802, 8.4). When the endpoint moves, its neighbours still have the right MAC
// in their caches. With another one they would not reach it for half a minute or more.
func macFor(network, ip string) addr.MAC {
	if a, err := netip.ParseAddr(ip); err == nil {
		ip = a.String() // one address may be written in several ways
	}
	sum := sha256.Sum256([]byte(network + " " + ip))
	mac := addr.MAC(sum[:6])
	mac[0] = mac[0]&^1 | 2
	return mac
}

// release gives back an endpoint that could not be attached. If that fails, its lease ends by itself, or the managers
// are told later.
func (s *Service) release(id string) error {
	ctx, cancel := context.WithTimeout(context.Background(), tidyTime)
	defer cancel()
	if err := s.follow.Release(ctx, id); !errors.Is(err, errToldLater) {
		return known(err)
	}
	return nil
}

// showEndpoint converts an endpoint for the API. here has the interfaces of this host.
func (s *Service) showEndpoint(e *statev1.Endpoint, here map[string]vtep.Attached) *overlaydv1.Endpoint {
	t := s.cp.Tables()
	out := &overlaydv1.Endpoint{
		Id: e.Id, NetworkId: e.Network, Name: e.Name, Ips: e.Ips, Mac: macText(e.Mac), NodeId: e.Node,
		Generation: e.Generation, Status: api.EndpointAttached, Aliases: e.Aliases, Host: e.Host,
		AllowAddresses: plainly(e.AllowAddresses), Router: e.Router, AllowMacs: macTexts(e.AllowMacs),
	}
	if e.LeaseEnd != nil {
		out.Status = api.EndpointPending
	}
	if n := t.Network(e.Network); n != nil {
		out.Network = n.Name
	}
	if n := t.Node(e.Node); n != nil {
		out.Node = n.Name
	}
	if a, ok := here[e.Id]; ok {
		out.Netns, out.Interface, out.Mtu = a.NetNS, a.Interface, uint32(a.MTU)
		out.Resolver = s.follow.resolver(e)
		if a.Router {
			out.Netns = "" // this host's own
		}
		out.Published = publish.List(a.Published)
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
		n, err := s.networkNamed("network", req.Network)
		if err != nil {
			return nil, err
		}
		network = n.Id
	}
	if req.Node == api.ThisNode {
		node = self
	} else if req.Node != "" {
		n, err := s.node("node", req.Node)
		if err != nil {
			return nil, err
		}
		node = n.Id
	}
	var all []*statev1.Endpoint
	for _, e := range s.cp.Tables().Endpoints(network, node) {
		if e = s.follow.asHere(e); e != nil {
			all = append(all, e)
		}
	}
	at, found := slices.BinarySearchFunc(all, req.PageToken, func(e *statev1.Endpoint, id string) int { return strings.Compare(e.Id, id) })
	if found {
		at++
	}
	page := all[at:min(at+int(req.PageSize), len(all))]
	here, bare := s.follow.Attached(), s.follow.Bare()
	res := &overlaydv1.ListEndpointsResponse{}
	for _, e := range page {
		x := s.showEndpoint(e, here)
		if bare[e.Id] {
			x.Status = api.EndpointDetached
		}
		res.Endpoints = append(res.Endpoints, x)
	}
	if at+len(page) < len(all) && len(page) > 0 {
		res.NextPageToken = page[len(page)-1].Id
	}
	return res, nil
}

// RemoveEndpoint removes an endpoint, and its interface if that is here. For an endpoint of this host, the managers
// may be told later. The port of a host goes with the host's last container on the network.
func (s *Service) RemoveEndpoint(ctx context.Context, req *overlaydv1.RemoveEndpointRequest) (*overlaydv1.RemoveEndpointResponse, error) {
	silent, err := s.follow.silent(ctx)
	if err != nil {
		return nil, err
	}
	n, e, err := s.endpointNamed(req.Network, req.Endpoint)
	if err != nil {
		return nil, err
	}
	remove := s.follow.Remove
	if _, here := s.follow.Published(e.Id); here && silent {
		remove = s.follow.Release
	}
	if e.Host {
		s.ports.ask(e.Id)
	} else if err := remove(ctx, e.Id); err != nil && !errors.Is(err, errToldLater) {
		return nil, known(err)
	}
	gone := false
	if !silent {
		if gone, err = s.ports.finish(ctx, s.cp, n.Id, e.Node); err != nil {
			s.log.Debug("cannot remove the port of a host now; its host will give it back", "network", n.Name, "error", err)
		}
	}
	if e.Host && !gone {
		return &overlaydv1.RemoveEndpointResponse{Deferred: new(true)}, nil
	}
	return &overlaydv1.RemoveEndpointResponse{}, nil
}
