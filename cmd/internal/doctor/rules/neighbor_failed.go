package rules

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/kerneldrops"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/internal/hostfacts"
)

var _ = onLosses(reason("NEIGH_FAILED", "NEIGH_QUEUEFULL", "NEIGH_DEAD"), neighborFailed)

// neighborFailed reports next hops that do not answer ARP or ND. Scans ask for many addresses that do not exist, and a container
// that has stopped is still sent the rest of its connections.
func neighborFailed(c *scene) {
	// An entry stays failed after a repair, until the next packet.
	const manyHops, trustedFor = 4, 10 * time.Second
	type hop struct {
		device  int
		address netip.Addr
		gateway bool
	}
	hops := maps.Collect(batches(c, 2, func(d *facts.KernelDrop) hop {
		if d.Way == nil || d.Way.Error != "" || c.peerOf(d).IsValid() || c.host && (c.Remotes[d.Destination] != nil || c.probed(d.Destination)) { // the probes judge these
			return hop{}
		}
		// overlayd keeps trying the former addresses of nodes for a while. It also looks for a clone at this host's former address.
		if c.ownPort(d.Port) && !d.Way.Gateway.IsValid() {
			return hop{}
		}
		h := hop{d.Way.Device, cmp.Or(d.Way.Gateway, d.Destination), d.Way.Gateway.IsValid()}
		opens := !isReply(d) && (d.Protocol != unix.IPPROTO_TCP || d.TCPFlags&kerneldrops.FlagSYN != 0) && (d.Port != 0 || d.ICMPType == 8 || d.ICMPType == 128)
		if e := c.in.Neighbor(h.device, h.address); e == nil || !e.Unresolved() || !h.gateway && !opens {
			return hop{}
		}
		return h
	}))
	for _, h := range slices.SortedFunc(maps.Keys(hops), func(a, b hop) int { return cmp.Or(a.address.Compare(b.address), a.device-b.device) }) {
		b := hops[h]
		if c.age(b) > trustedFor || !h.gateway && len(hops) > manyHops || c.known("neighbor_failed", b) ||
			c.r.explained("neighbor_failed", "tunnel_neighbor", "tunnel_fdb", "tunnel_down", "tunnel_silent", "tunnel_remote", "vxlan_port", hostfacts.NeighborsDropped) {
			continue
		}
		who, weight := c.address(h.address), api.WeightRisk
		remedy := "check that the address exists and its owner is up; if so, look for a link, VLAN or filter between them, or a subnet that is too wide and hides an outside machine"
		if overlay := c.overlayOf(h.device); !h.gateway && overlay != nil && c.containers[h.address] == nil && overlay.Neighbor(overlay.SwarmTunnel().Index, h.address) == nil {
			who += ", for which " + overlay.Title() + " has no neighbour entry,"
			remedy = "if a container on another node has this address, Docker's gossip has not delivered it: " + tunnel{overlay.SwarmTunnel(), overlay}.repair() +
				"; otherwise the client has a stale address, or the network's subnet hides an outside machine"
		}
		if h.gateway {
			who, weight = "the gateway "+who, c.weigh(b, true)
			remedy = "check that the gateway is up, and the route is right: see " + c.run("ip route get %v", b[0].Destination)
		}
		c.add(weight, "neighbor_failed", b, fmt.Sprintf("%s does not answer %s on %s, so the kernel dropped %s",
			who, map[bool]string{false: "ARP", true: "neighbour discovery"}[h.address.Is6()], c.device(h.device), c.packets(b)), "these connections fail", remedy)
	}
}

// overlayOf returns the overlay network of Docker to which a device of the scene's container leads, or nil.
func (c *scene) overlayOf(device int) *facts.Namespace {
	if l := c.in.Link(device); l != nil {
		if n := c.ByInode()[l.Peer.Namespace]; n != nil && n.SwarmTunnel() != nil {
			return n
		}
	}
	return nil
}

// probed reports whether the user has asked doctor to measure the path to an address.
func (c *scene) probed(a netip.Addr) bool {
	return slices.ContainsFunc(c.Paths, func(p facts.Path) bool { return p.Address == a })
}
