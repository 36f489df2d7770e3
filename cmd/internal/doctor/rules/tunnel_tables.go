package rules

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/text/printable"
)

var _ = register(tunnels, tunnelTables)

// tunnelTables reports gaps in the chain from a route to a neighbour entry to an FDB entry. Flannel, Calico and Docker configure
// all of it, because their devices do not flood.
func tunnelTables(s *facts.Snapshot, r *report) {
	for _, t := range allTunnels(s) {
		if !t.Up || t.in.Changing || r.explained(cause.TunnelRoute, cause.TunnelDetached) {
			continue
		}
		add := func(id cause.ID, entries []string) {
			if len(entries) > 0 {
				r.add(t.fault(id, args{"entries": printable.List(entries)}))
			}
		}
		entries := entriesOf(t)
		noNeighbor := cause.TunnelNeighbor
		if entries.floods {
			noNeighbor = cause.TunnelNeighborFlooded
		}
		add(noNeighbor, append(entries.gatewaysWithoutNeighbor(), entries.containersWithoutNeighbor()...))
		add(cause.TunnelFDB, entries.neighborsWithoutFDB())
		if t.Master == 0 { // a bridge port does not route
			add(cause.TunnelRoute, entries.neighborsWithoutRoute())
			add(cause.TunnelMAC, entries.sharedMACs())
		}
	}
}

// tunnelEntries holds the routes, neighbours and FDB of one VXLAN device. Each method describes the entries that have one kind of gap.
type tunnelEntries struct {
	device    tunnel
	routes    []facts.Route // the first route by each gateway
	connected []facts.Route // those without a gateway
	isGateway map[netip.Addr]bool
	neighbors map[netip.Addr]facts.Neighbor
	static    []facts.Neighbor      // the configured neighbours, sorted by address
	vteps     map[string]netip.Addr // by MAC address
	floods    bool                  // the FDB has a default entry, so missing entries can be learned
}

func entriesOf(t tunnel) *tunnelEntries {
	e := &tunnelEntries{
		device:    t,
		isGateway: map[netip.Addr]bool{},
		neighbors: map[netip.Addr]facts.Neighbor{},
		vteps:     t.in.VTEPs(t.Index),
	}
	e.floods = e.vteps[facts.FloodMAC].IsValid()
	for _, x := range t.in.Routes {
		switch {
		case x.Link != t.Index:
		case !x.Gateway.IsValid():
			e.connected = append(e.connected, x)
		case !e.isGateway[x.Gateway]:
			e.isGateway[x.Gateway] = true
			e.routes = append(e.routes, x)
		}
	}
	for _, n := range t.in.Neighbors {
		if n.Link == t.Index {
			e.neighbors[n.Address] = n
		}
	}
	for _, n := range e.neighbors {
		if n.Static() {
			e.static = append(e.static, n)
		}
	}
	slices.SortFunc(e.static, func(a, b facts.Neighbor) int { return a.Address.Compare(b.Address) })
	return e
}

func (e *tunnelEntries) gatewaysWithoutNeighbor() (gaps []string) {
	for _, x := range e.routes {
		n, exists := e.neighbors[x.Gateway]
		if !exists && !e.floods || n.Unresolved() {
			gaps = append(gaps, fmt.Sprintf("%v (the gateway to %v)", x.Gateway, x.Dst))
		}
	}
	return gaps
}

// containersWithoutNeighbor applies only to Docker's device, which answers ARP from its neighbour entries.
func (e *tunnelEntries) containersWithoutNeighbor() (gaps []string) {
	if !e.device.VXLAN.Swarm {
		return nil
	}
	addressOf := map[string]netip.Addr{}
	for _, n := range e.static {
		addressOf[n.MAC] = n.Address
	}
	for _, mac := range slices.Sorted(maps.Keys(e.vteps)) {
		configured := facts.FDBEntry{Link: e.device.Index, MAC: mac, Remote: e.vteps[mac], Static: true}
		if !addressOf[mac].IsValid() && slices.Contains(e.device.in.FDB, configured) {
			gaps = append(gaps, fmt.Sprintf("the container with the MAC address %s on %v", mac, e.vteps[mac]))
		}
	}
	return gaps
}

func (e *tunnelEntries) neighborsWithoutFDB() (gaps []string) {
	if e.floods {
		return nil
	}
	for _, n := range e.static {
		if !e.vteps[n.MAC].IsValid() {
			gaps = append(gaps, fmt.Sprintf("%s (%v)", n.MAC, n.Address))
		}
	}
	return gaps
}

// neighborsWithoutRoute finds the configured neighbours that are neither a gateway nor within a connected route.
func (e *tunnelEntries) neighborsWithoutRoute() (gaps []string) {
	for _, n := range e.static {
		covers := func(x facts.Route) bool { return x.Dst.Contains(n.Address) }
		if !e.isGateway[n.Address] && !slices.ContainsFunc(e.connected, covers) {
			gaps = append(gaps, n.Address.String())
		}
	}
	return gaps
}

// sharedMACs finds a neighbour with the device's own MAC address, and two gateways of one family with the same MAC address.
func (e *tunnelEntries) sharedMACs() (shared []string) {
	addressOf := map[string]netip.Addr{}
	for _, n := range e.static {
		other := addressOf[n.MAC]
		sameFamily := other.IsValid() && other.Is4() == n.Address.Is4()
		switch {
		case n.MAC == e.device.MAC:
			shared = append(shared, fmt.Sprintf("%s for this host and %v", n.MAC, n.Address))
		case sameFamily && e.isGateway[n.Address] && e.isGateway[other]:
			shared = append(shared, fmt.Sprintf("%s for %v and %v", n.MAC, other, n.Address))
		}
		addressOf[n.MAC] = n.Address
	}
	return shared
}
