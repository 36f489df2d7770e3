package explain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/cmd/internal/doctor/resolver"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1/peerv1connect"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep"
)

// resolveTime is how long the client's node has for a lookup. It covers three silent name servers.
const resolveTime = 8 * time.Second

// resolvingClient returns the container that has to look up TO. It returns nil if FROM is no container, or if TO is something that
// only the directory knows: an address, an ID, a node, or a name with a slash.
func (x *Explainer) resolvingClient(ctx context.Context, req *overlaydv1.ExplainRequest) *statev1.Endpoint {
	t := x.Cluster.Tables()
	servers := x.Directory.Find(req.To)
	isNode := len(servers) == 0 && t.NodeByName(req.To) != nil
	if !resolver.IsName(req.To) || given(req.To).IsValid() || t.Endpoint(req.To) != nil || isNode {
		return nil
	}
	clients := x.Directory.Find(req.From)
	if len(clients) == 0 {
		match, _ := x.Pods.Find(ctx, req.From) // byDirectory reports the error
		if match.Pod != nil {
			clients = []*statev1.Endpoint{match.Pod}
		}
	}
	near := slices.DeleteFunc(slices.Clone(clients), func(e *statev1.Endpoint) bool { return len(onNetwork(servers, e.Network)) == 0 })
	if len(near) > 0 {
		clients = near
	}
	if !catalog.Related(clients) || outside(clients[0]) || isHost(clients[0]) {
		return nil
	}
	return clients[0]
}

// byName explains a connection whose client first looks up the name of the server.
func (w *walk) byName(ctx context.Context) (*overlaydv1.ExplainResponse, error) {
	req := w.req
	w.src = given(req.From)
	lookup, err := w.resolve(ctx)
	if err != nil {
		return w.withoutLookup(ctx, err)
	}
	known, containers := w.meaning(ctx, w.from, req.To)
	choice, step := lookup.Choose(req.To, known)
	if choice == resolver.FollowQuery && lookup.ByDocker() { // it waits for a server that only Docker knows
		choice, step = resolver.Fail, lookup.Unanswered(req.To)
	}
	if choice == resolver.UseKnown && step == nil {
		step = resolver.Shared(req.To, containers)
	}
	if step == nil && lookup.Address.IsValid() {
		step = w.optionStep(lookup.Address.String())
	}
	if step != nil {
		step.Observed = true
		w.steps = w.inClient(step)
	}

	var out *overlaydv1.ExplainResponse
	switch choice {
	case resolver.UseKnown:
		out, err = w.byDirectory(ctx, req)
	case resolver.UseAnswer:
		out, err = w.toAnswer(ctx, lookup.Address)
	case resolver.FollowQuery:
		return w.followQuery(ctx, lookup), nil
	default:
		return w.unresolved(ctx, len(known.Addresses) > 0), nil
	}
	if err != nil {
		return nil, err
	}
	out.Steps = append(w.steps, out.Steps...)
	return out, nil
}

// withoutLookup goes by the directory alone, because the client's lookup could not be tried.
func (w *walk) withoutLookup(ctx context.Context, why error) (*overlaydv1.ExplainResponse, error) {
	out, err := w.byDirectory(ctx, w.req)
	if kind, _ := api.Info(err); kind == api.NotFound {
		return nil, api.Errorf(api.NotFound, "to", "no endpoint has the name %q, and %s cannot look it up (%s): give an address",
			w.req.To, w.req.From, api.Message(why))
	}
	if err != nil {
		return nil, err
	}
	out.Unchecked = append(out.Unchecked, fmt.Sprintf("whether the client resolves %s (%s)", w.req.To, api.Message(why)))
	return out, nil
}

// toAnswer explains the connection to the address that the client got for the name.
func (w *walk) toAnswer(ctx context.Context, address netip.Addr) (*overlaydv1.ExplainResponse, error) {
	req := proto.CloneOf(w.req)
	req.To = address.String()
	out, err := w.byDirectory(ctx, req)
	if err == nil && out.To == req.To {
		out.To = fmt.Sprintf("%s (%v)", w.req.To, address)
	}
	return out, err
}

// unresolved ends at a name for which the client got no address. If the directory has the name, it may know why: a container that is
// down, or a service without replicas, has no record.
func (w *walk) unresolved(ctx context.Context, known bool) *overlaydv1.ExplainResponse {
	out := w.response()
	out.Sent = true
	if !known {
		return out
	}
	req := proto.CloneOf(w.req)
	req.Send = false // the client would not get that far
	if predicted, _ := w.byDirectory(ctx, req); predicted.GetOutcome() == api.OutcomeDrops {
		out.Steps = append(out.Steps, predicted.Steps...)
	}
	return out
}

// followQuery explains why the client's name server is silent.
func (w *walk) followQuery(ctx context.Context, lookup resolver.Lookup) *overlaydv1.ExplainResponse {
	out := w.response()
	out.Sent, out.Outcome = true, api.OutcomeDrops
	query := &overlaydv1.ExplainRequest{From: w.from.Id, To: lookup.Server.String(), Protocol: "udp", Port: 53, Send: w.req.Send}
	followed, _ := w.byDirectory(ctx, query) // the lookup has failed, even if the query cannot be followed
	out.Steps, out.Sightings = append(out.Steps, followed.GetSteps()...), followed.GetSightings()
	if !verdict.Ended(out.Steps) {
		end := lookup.Unanswered(w.req.To)
		end.Observed = true
		out.Steps = append(out.Steps, w.inClient(end)...)
	}
	return out
}

// meaning returns what the directory has for a name, and the Docker containers that have it on the client's network.
func (x *Explainer) meaning(ctx context.Context, client *statev1.Endpoint, name string) (k resolver.Known, containers []string) {
	network := x.Cluster.Tables().Network(client.Network)
	all := x.Directory.Find(name)
	for _, e := range all {
		k.Addresses = append(k.Addresses, convert.Addrs(e.Ips)...)
	}
	for _, e := range onNetwork(all, client.Network) {
		inDocker := e.Container.GetName() != ""
		if inDocker {
			containers = append(containers, e.Container.Name)
		}
		// Docker serves the names of its containers, and overlayd those of the other endpoints.
		sameServer := inDocker == (client.Container.GetName() != "")
		k.Served = k.Served || sameServer && hasDNSName(e, network, name)
	}
	if directory, ok := x.Directory.(services); ok {
		for _, s := range directory.FindServices(name) {
			k.Addresses = append(k.Addresses, s.IPs...)
		}
	}
	if len(k.Addresses) > 0 {
		return k, containers
	}
	match, _ := x.Pods.Find(ctx, name) // the name may be an outside one
	k.Addresses = convert.Addrs(slices.Concat(match.Service.GetIps(), match.Pod.GetIps()))
	for _, b := range match.Backends {
		k.Addresses = append(k.Addresses, convert.Addrs([]string{b.Ip})...)
	}
	// Without a namespace, the directory means "default", and a pod means its own.
	inReach := strings.Contains(name, ".") || strings.HasPrefix(client.Name, "default/")
	k.Served = match.Service != nil && match.Pod == nil && inReach
	return k, nil
}

// hasDNSName reports whether the name server of an endpoint's network knows it by a name, which may end in the network's.
func hasDNSName(e *statev1.Endpoint, n *statev1.Network, name string) bool {
	own := slices.Concat([]string{cmp.Or(e.Container.GetName(), e.Name)}, state.ServicesOf(e))
	if e.Container.GetName() == "" {
		own = append(own, e.Aliases...)
	}
	suffix := "." + cmp.Or(n.GetDocker().GetName(), n.GetName())
	return slices.ContainsFunc(own, func(s string) bool { return strings.EqualFold(s, name) || strings.EqualFold(s+suffix, name) })
}

func onNetwork(all []*statev1.Endpoint, network string) []*statev1.Endpoint {
	return slices.DeleteFunc(slices.Clone(all), func(e *statev1.Endpoint) bool { return e.Network != network })
}

// resolve lets the client look up TO, on its own node.
func (w *walk) resolve(ctx context.Context) (resolver.Lookup, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTime)
	defer cancel()
	req := &peerv1.ExplainRequest{Resolve: w.req.To, Request: &overlaydv1.ExplainRequest{From: w.from.Id}}
	if w.src.IsValid() {
		req.Request.From = w.src.String() + "=" + w.from.Id
	}
	var got *peerv1.Lookup
	var err error
	if w.from.Node == w.selfID() {
		got, err = w.resolveHere(ctx, req)
	} else {
		err = w.Cluster.AskExplainer(ctx, w.from.Node, func(ctx context.Context, c peerv1connect.ExplainServiceClient) error {
			res, err := c.Explain(ctx, req)
			got = res.GetLookup()
			return err
		})
		if got == nil {
			err = errors.New(w.nodeName(w.from.Node) + " does not answer, refuses, or runs an older release")
		}
	}
	address, _ := netip.ParseAddr(got.GetAddress()) // both may be missing
	server, _ := netip.ParseAddr(got.GetServer())
	return resolver.Lookup{Address: address.Unmap(), Server: server, Code: got.GetCode(), Inherited: got.GetInherited()}, err
}

// resolveHere looks up a name in a container of this host.
func (x *Explainer) resolveHere(ctx context.Context, req *peerv1.ExplainRequest) (*peerv1.Lookup, error) {
	from, source := x.referred(req.Request.GetFrom())
	if from == nil || len(from.Ips) == 0 {
		return nil, unknownEnd("from", req.Request.GetFrom())
	}
	if !resolver.IsName(req.Resolve) {
		return nil, api.Errorf(api.Invalid, "resolve", "%q is not a name", req.Resolve)
	}
	if !x.maySeeOthers(ctx) { // the container's other networks may be encrypted
		return nil, api.Errorf(api.Refused, "resolve",
			"this host has an encrypted network, so a worker cannot look up names in its containers")
	}
	host := x.Host()
	network, id, ok := x.Directory.InVTEP(from)
	if !ok || host == nil {
		return nil, errDetached
	}
	own := firstAddress(from)
	d, err := host.Depart(network, id, vtep.Packet{Dst: own, Protocol: header.ProtoICMP})
	if err != nil {
		return nil, err
	}
	if d.Container.Lost != nil {
		return nil, d.Container.Lost
	}
	if own.Is6() { // it has no IPv4 address
		source = own
	}
	l, err := resolver.Client{Path: d.Container.NetNS, Source: source}.Resolve(ctx, req.Resolve)
	text := func(a netip.Addr) string {
		b, _ := a.MarshalText() // never fails, and is empty for an invalid address
		return string(b)
	}
	return &peerv1.Lookup{Address: text(l.Address), Server: text(l.Server), Code: l.Code, Inherited: l.Inherited}, err
}
