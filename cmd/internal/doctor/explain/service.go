package explain

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/text/printable"
	"github.com/overlayd/overlayd/vtep"
)

// services is a Directory that knows service addresses.
type services interface {
	// FindServices returns the services that match text, by network ID.
	FindServices(text string) map[string]catalog.Service
}

// toService explains a connection to a service address, for the replicas that get new connections. It returns nil if the
// request has no such address on a network of the client.
func (x *Explainer) toService(ctx context.Context, req *overlaydv1.ExplainRequest) (*overlaydv1.ExplainResponse, error) {
	directory, ok := x.Directory.(services)
	if !ok {
		return nil, nil
	}
	found := directory.FindServices(req.To)
	from := slices.DeleteFunc(x.find(req.From), func(e *statev1.Endpoint) bool { return len(found[e.Network].IPs) == 0 })
	if !catalog.Related(from) {
		return nil, nil
	}
	s := found[from[0].Network]
	ips := convert.Texts(s.IPs)
	if slices.Contains(s.AssignedIps, req.To) {
		ips = s.AssignedIps
	}
	backends, address := s.Backends(), addresses{given(req.From), given(req.To)}.serviceAddress(from[0].Ips, ips).String()
	var ready []*statev1.Endpoint
	var others []string
	for _, r := range s.Replicas {
		if slices.Contains(backends, cmp.Or(convert.Addrs(r.Ips)...)) {
			ready = append(ready, r.Endpoint)
		} else {
			others = append(others, fmt.Sprintf("%s is %v", convert.Title(r.Endpoint), r.Status))
		}
	}
	if pairs := replicaPairs(from, ready); len(pairs) > 0 {
		if s.Affinity || s.PreferLocal {
			pairs = chosenPairs(s, from, given(address))
		}
		return x.betweenReplicas(ctx, req, pairs, address)
	}
	w := x.towards(req, from[0], address)
	w.steps = w.inClient(verdict.Drops(cause.StepNoReplica, cause.Args{"service": s.Name, "replicas": printable.List(others)}))
	return w.response(), nil
}

// balance checks the client's route to a service address, and its DNAT rule.
func (w *walk) balance(host Host, network, id string, service netip.Addr, p vtep.Packet) error {
	replica := p.Dst
	p.Dst = service
	d, err := host.Depart(network, id, p)
	if err != nil || interfaceOf(&d.Container) != nil { // the next step reports that
		return err
	}
	switch r, place := d.Stack.Request, w.container(w.from); {
	case d.NoWay != nil:
		w.here(place, noRoute(d, service))
	case r.Dropped && len(r.Targets) == 0:
		w.here(place, verdict.Filtered(d.Stack.Handshake, nil, d.Container.Command)...)
	case len(r.Targets) == 0:
		w.here(place, verdict.Drops(cause.StepNoServiceRule, cause.Args{"service": service}))
	case !slices.ContainsFunc(r.Targets, func(t netip.AddrPort) bool { return t.Addr() == replica }):
		w.here(place, verdict.Unknown(cause.StepOtherReplicas, cause.Args{"service": service, "backend": replica}))
	default:
		w.here(place, verdict.Passes("service", fmt.Sprintf("translates the service address %v to the replica %v", service, replica),
			w.whyReplica(service, replica, len(r.Targets))+forwardedToo(d)))
	}
	return nil
}

// chosenPairs pairs each client on the network of the first with the replicas that the service's options leave to it.
func chosenPairs(s catalog.Service, clients []*statev1.Endpoint, service netip.Addr) (pairs []pair) {
	for _, client := range clients {
		if client.Network != clients[0].Network {
			continue
		}
		s.ClientNode = client.Node
		backends := s.Backends()
		for _, own := range convert.Addrs(client.Ips) {
			if chosen := s.BackendsFor(own); own.Is4() == service.Is4() && len(chosen) > 0 {
				backends = chosen
			}
		}
		for _, r := range s.Replicas {
			if convert.Overlap(convert.Texts(backends), r.Ips) {
				pairs = append(pairs, pair{from: client, to: r.Endpoint})
			}
		}
	}
	return pairs
}

// whyReplica says how a client's rules choose among a number of replicas.
func (w *walk) whyReplica(service, replica netip.Addr, replicas int) string {
	why := fmt.Sprintf("that is 1 of %d that get new connections", replicas)
	directory, ok := w.Directory.(services)
	if !ok {
		return why
	}
	s := directory.FindServices(service.String())[w.from.Network]
	if s.GetAffinity() {
		why = "the client's address chooses it (overlayd.service.affinity)"
	}
	if s.GetPreferLocal() {
		why += "; ready replicas on this node come first (overlayd.service.prefer-local)"
	}
	if s.GetFixedAddress() && slices.Contains(s.IPs, service) {
		why += "; the service address is fixed (overlayd.service.address)"
	}
	if w.Cluster.Tables().EndpointByIP(w.from.Network, replica).GetContainer().GetOptions().GetStarting() {
		why += "; no replica is healthy yet (overlayd.service.resolve-unready)"
	}
	return why
}

// forwardedToo says what a VPN container does with the connections of its clients. It returns "" for any other container.
func forwardedToo(d *vtep.Departure) string {
	s := &d.Stack
	switch {
	case s.Tunnel == "":
		return ""
	case s.TunnelDNAT:
		return "; it does the same for the connections that it forwards from " + s.Tunnel
	}
	return "; it has no such rule for the connections that it forwards from " + s.Tunnel
}
