package trace

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/verdict"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// This file compares the host's addresses and routes with what its containers need.

// checkGateways ends a failed fate at a bridge that lacks the gateway address of the client or the server. The symptom depends on what
// the neighbour caches hold: an unanswered ARP request, rp_filter, or a packet that takes the host's default route.
func (t *Track) checkGateways(f *Fate) {
	symptom := verdict.Is(f.End, cause.StepBridgeNoPort, cause.StepGatewaySilent, cause.StepRPFilter,
		cause.StepWrongRoute, cause.StepNoRoute, cause.StepLeftHost, cause.StepNoBridgeRoute)
	if !symptom {
		return
	}
	client, server := t.flow.Src.Addr(), f.Request.Dst.Addr()
	for _, ends := range [][2]netip.Addr{{client, server}, {server, client}} {
		owners := t.observer.owners(ends[0])
		if len(owners) != 1 {
			continue
		}
		d := owners[0]
		var r route // without one, it has no device
		d.place.in(func() { r, _ = lookUp(Flow{Dst: netip.AddrPortFrom(ends[1], 0)}, nil, 0) })
		if r.Index != d.Index || !t.observer.lacksGateway(d, r.gateway) {
			continue
		}
		what := "it"
		if f.Arrived {
			what = "the reply"
		}
		s := verdict.Drops(cause.StepNoGateway, cause.Args{
			"what": what, "bridge": d.peer.bridge.Name, "gateway": r.gateway, "container": d.place.Name,
		})
		s.Reply, s.KernelReason = f.Arrived, f.End.KernelReason
		f.Located, f.Exit, f.End = true, nil, t.at(d.peer.place.Name, s)
		return
	}
}

// lacksGateway reports whether a container's interface leads to a bridge on which nobody can have its gateway address.
func (o *Observer) lacksGateway(d *device, gateway netip.Addr) bool {
	if d.peer == nil || d.peer.bridge == nil {
		return false
	}
	if !gateway.IsGlobalUnicast() || len(o.owners(gateway)) > 0 { // proxy ARP may answer for a link-local one
		return false
	}
	bridge := d.peer.bridge
	if slices.ContainsFunc(bridge.Addresses, func(p netip.Prefix) bool { return p.Contains(gateway) }) { // the container's route is wrong
		return false
	}
	return !slices.ContainsFunc(bridge.place.sorted(), func(port *device) bool { return port.bridge == bridge && port.peer == nil })
}

// behind returns the interface of a container that has an address and a veth to a place. It returns nil unless that is the host.
func (o *Observer) behind(host *Place, a netip.Addr) *device {
	for _, d := range o.owners(a) {
		attached := d.peer != nil && d.peer.place == host
		if host.isHost() && d.place != host && attached {
			return d
		}
	}
	return nil
}

// misrouted returns the step for a packet that the host routes away from the container with its destination, or nil. A forward rule
// that then drops it is only the symptom.
func (t *Track) misrouted(s *scene) *overlaydv1.Step {
	k := s.stack
	if k == nil || k.way == nil || s.packet.outer.valid() {
		return nil
	}
	owners := t.observer.owners(k.way.To)
	if len(owners) != 1 || owners[0] != t.observer.behind(s.place, k.way.To) {
		return nil
	}
	port := owners[0].peer
	if port.bridge == nil || port.bridge == k.route.out || port == k.route.out {
		return nil
	}
	return cmp.Or(s.dead(port.bridge), t.wrongRoute(s.place, s.role, k.way))
}

// wrongRoute returns the step for a route that leads a request away from a local server, or a reply away from its client.
func (t *Track) wrongRoute(p *Place, r role, w *RouteChoice) *overlaydv1.Step {
	d, server := t.observer.behind(p, w.To), ""
	if d != nil && r != reply {
		server = d.place.Name
	}
	s := w.Diverts(server, p.command)
	byDefault := w.Route.Bits() == 0 && !w.ByRule()
	if !byDefault || d == nil || d.peer.bridge == nil {
		return s
	}
	i := slices.IndexFunc(d.Addresses, func(own netip.Prefix) bool { return own.Contains(w.To) })
	return verdict.Amend(s, cause.StepNoBridgeRoute, cause.Args{"subnet": d.Addresses[i].Masked(), "bridge": d.peer.bridge.Name})
}
