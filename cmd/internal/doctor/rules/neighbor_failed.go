package rules

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/pathprobe"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

var _ = onLosses(reason("NEIGH_FAILED", "NEIGH_QUEUEFULL", "NEIGH_DEAD"), neighborFailed)

// neighborFailed reports next hops that do not answer ARP or ND. Scans ask for many addresses that do not exist, and a container
// that has stopped is still sent the rest of its connections.
func neighborFailed(c *scene) {
	const (
		manyHops   = 4
		trustedFor = 10 * time.Second // an entry stays failed after a repair, until the next packet
	)
	hops := maps.Collect(batches(c, 2, c.unresolvedHop))
	byAddress := func(a, b nextHop) int { return cmp.Or(a.address.Compare(b.address), a.device-b.device) }
	for _, h := range slices.SortedFunc(maps.Keys(hops), byAddress) {
		b := hops[h]
		isScan := !h.gateway && len(hops) > manyHops
		if c.age(b) > trustedFor || isScan {
			continue
		}
		explained := c.attributeNeighborDrops(b)
		if !explained {
			c.reportHop(h, b)
		}
	}
}

// nextHop is a neighbour to which packets are routed.
type nextHop struct {
	device  int
	address netip.Addr
	gateway bool // false = it is the destination itself
}

// unresolvedHop returns the next hop of a dropped packet. It returns the zero value if the hop is resolved by now, or if the drop
// shows no fault.
func (c *scene) unresolvedHop(d *facts.KernelDrop) nextHop {
	if d.Way == nil || d.Way.Error != "" {
		return nextHop{}
	}
	judgedByProbes := c.peerOf(d).IsValid() || c.host && (c.Remotes[d.Destination] != nil || c.probed(d.Destination))
	if judgedByProbes {
		return nextHop{}
	}
	h := nextHop{device: d.Way.Device, address: cmp.Or(d.Way.Gateway, d.Destination), gateway: d.Way.Gateway.IsValid()}
	if e := c.in.Neighbor(h.device, h.address); e == nil || !e.Unresolved() {
		return nextHop{}
	}
	if h.gateway {
		return h
	}
	// overlayd keeps trying the former addresses of nodes for a while. It also looks for a clone at this host's former address.
	if c.ownPort(d.Port) {
		return nextHop{}
	}
	if c.seeksFormerSwarmNode(d) {
		return nextHop{}
	}
	// Only a new connection or a ping shows that the destination should exist.
	isPing := d.ICMPType == header.ICMPEcho || d.ICMPType == header.ICMPv6Echo
	if mayOpenFlow(d) && (d.Port != 0 || isPing) {
		return h
	}
	return nextHop{}
}

// seeksFormerSwarmNode reports whether a packet is Docker's gossip to a node that is gone. Docker retries such a node for 24 hours, also
// after `docker node rm`. overlayd's cluster reports its members that are down. Without one, the packet may be the only sign of them.
func (c *scene) seeksFormerSwarmNode(d *facts.KernelDrop) bool {
	hasCluster := c.Daemon != nil && c.Daemon.InCluster
	isGossip := c.host && c.Host.Owner(d.Source) != nil && d.Port == pathprobe.SwarmGossipPort
	return hasCluster && isGossip && !c.inSwarm(d.Destination)
}

// inSwarm reports whether Docker lists a node with this address.
func (c *scene) inSwarm(a netip.Addr) bool {
	return c.Claims != nil && slices.ContainsFunc(c.Claims.Nodes, func(n facts.SwarmNode) bool { return n.Address == a })
}

// attributeNeighborDrops lists drops as the consequence of an earlier finding, and reports whether there is one.
func (c *scene) attributeNeighborDrops(b batch) bool {
	const check = cause.NeighborFailed
	causes := []cause.Checker{
		cause.TunnelNeighbor, cause.TunnelFDB, cause.TunnelDown, cause.TunnelSilent, cause.TunnelRemote, cause.VXLANPort,
		cause.Check(hostfacts.NeighborsDropped),
	}
	byDefaultRoute := c.host && c.Matches[b[0].Destination].Dst.Bits() == 0
	return c.known(check, b) || c.r.explained(check, causes...) || byDefaultRoute && c.follows(check, b, cause.DefaultRoute)
}

// reportHop reports an unresolved hop with the most specific cause that fits, unless an earlier finding has that cause.
func (c *scene) reportHop(h nextHop, b batch) {
	found := cause.NeighborFailed.With(args{
		"hop": c.address(h.address), "six": h.address.Is6(), "device": c.device(h.device), "destination": b[0].Destination,
	})
	if c.host {
		found = found.With(args{"route": c.hostRoute(b[0].Destination)})
	}
	uplink, address := c.hostSubnetWith(h.address)
	overlay := c.overlayOf(h.device)
	switch {
	case h.gateway:
		found.ID = cause.NeighborFailedGateway
	case uplink != "" && (c.in.Managed || overlay != nil): // the container's subnet hides one of the host
		if c.follows(cause.NeighborFailed, b, cause.SubnetOverlap) {
			return
		}
		found = found.With(args{"uplink": uplink, "address": address})
		found.ID = cause.SubnetOverlapHidden
	case overlay != nil && c.containers[h.address] == nil && overlay.Neighbor(overlay.SwarmTunnel().Index, h.address) == nil:
		// Docker's overlay knows no container with that address, here or on another host.
		if c.follows(cause.NeighborFailed, b, cause.SwarmAddress) {
			return
		}
		found = found.With(tunnel{overlay.SwarmTunnel(), overlay}.owner()).With(args{"tunnel": overlay.Title()})
		found.ID = cause.NeighborFailedOverlay
	}
	// The kernel drops the waiting packets only every 3 s, when it gives up.
	c.add(severity(c.age(b) <= freshFor), found, b)
}

// overlayOf returns the overlay network of Docker to which a device of the scene's container leads, or nil.
func (c *scene) overlayOf(device int) *facts.Namespace {
	if l := c.in.Link(device); l != nil {
		if n := c.byInode[l.Peer.Namespace]; n != nil && n.SwarmTunnel() != nil {
			return n
		}
	}
	return nil
}

// probed reports whether the user has asked doctor to measure the path to an address.
func (c *scene) probed(a netip.Addr) bool {
	return slices.ContainsFunc(c.Paths, func(p facts.Path) bool { return p.Address == a })
}

// hostSubnetWith returns a device of the host that has an address on its LAN, or "".
func (c *scene) hostSubnetWith(a netip.Addr) (device string, own netip.Prefix) {
	for i := range c.Host.Links {
		l := &c.Host.Links[i]
		at := slices.IndexFunc(l.Addresses, func(p netip.Prefix) bool { return p.Contains(a) })
		// Docker's bridges count, because the container is on none of them by this interface.
		if at >= 0 && l.Kind != "tuntap" && !strings.HasPrefix(l.Name, "ov") {
			return l.Name, l.Addresses[at]
		}
	}
	return "", own
}
