package rules

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

var _ = register(containers, containerGateway)

// containerGateway reports containers on a bridge of the host whose gateway is not there, or to which the host has no route.
func containerGateway(s *facts.Snapshot, r *report) {
	all := attachments(s)
	elsewhere, taken := map[int]bool{}, map[netip.Addr]bool{} // another machine or a container may be the gateway
	for _, l := range s.Host.Links {
		elsewhere[l.Master] = elsewhere[l.Master] || l.Kind != "veth" || l.Peer.Namespace == 0
	}
	for _, a := range all {
		for _, p := range a.inner.Addresses {
			taken[p.Addr()] = true
		}
	}
	var victims groups[attachment]
	for _, a := range all {
		onHostBridge := a.outside.Role == facts.Host && a.bridge != nil && a.bridge.Kind == "bridge"
		if !onHostBridge || !a.bridge.Up || elsewhere[a.bridge.Index] {
			continue
		}
		for _, up := range a.container.Routes {
			byHost := up.Link == a.inner.Index && up.Gateway.IsGlobalUnicast() && !taken[up.Gateway]
			if route.IsDefault(up.Dst) && byHost {
				victims.add(gatewayFault(&s.Host, a, up.Gateway), a)
			}
		}
	}
	for found, containers := range victims.all {
		r.addFor(*found, containers)
	}
}

// gatewayFault checks one address family of a container.
func gatewayFault(host *facts.Namespace, a attachment, gateway netip.Addr) cause.Cause {
	if host.Owner(gateway) == nil {
		return cause.ContainerGateway.With(args{"gateway": gateway, "bridge": a.bridge.Name})
	}
	if e := a.container.Neighbor(a.inner.Index, gateway); e != nil && isWrong(e, host) {
		return cause.ContainerNeighbor.With(args{
			"gateway": gateway, "mac": e.MAC, "static": e.Static(), "device": a.inner.Name, "bridge": a.bridge.Name, "actual": a.bridge.MAC,
		})
	}
	if a.bridge.Master != 0 { // a VRF has its own table
		return cause.Cause{}
	}
	for _, own := range a.inner.Addresses {
		leadsBack := func(x facts.Route) bool { return x.Link == a.bridge.Index && x.Dst.Contains(own.Addr()) }
		if own.Contains(gateway) && !slices.ContainsFunc(host.Routes, leadsBack) {
			return cause.ContainerGatewayNoRoute.With(args{"subnet": own.Masked(), "bridge": a.bridge.Name})
		}
	}
	return cause.Cause{}
}

// isWrong reports whether an entry for an address of the host is in use, and has none of the host's MAC addresses.
func isWrong(e *facts.Neighbor, host *facts.Namespace) bool {
	const inUse = unix.NUD_REACHABLE | unix.NUD_DELAY | unix.NUD_PROBE | unix.NUD_PERMANENT
	return e.State&inUse != 0 && !slices.ContainsFunc(host.Links, func(l facts.Link) bool { return l.MAC == e.MAC })
}
