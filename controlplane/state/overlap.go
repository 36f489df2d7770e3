package state

import (
	"net/netip"
	"slices"

	"github.com/google/btree"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// A Swarm picks subnets from its pool without asking the driver. From overlapVersion on, they may contain addresses of nodes and
// overlap other networks. Hosts have no address or route on a Swarm's network, so only its VNI identifies it (ADR 0044).
const overlapVersion = 5

func (n *network) ofSwarm() bool { return n.msg.Docker.GetSwarm() != "" }

// subnetsOf returns the index that has the subnets of a network.
func (c *content) subnetsOf(n *network) *btree.BTreeG[netSubnet] {
	if n.ofSwarm() {
		return c.swarmSubnets
	}
	return c.subnets
}

// anySubnetOver returns the first subnet of any network that overlaps p. Every release must name the same one in a refusal.
func (c *content) anySubnetOver(p netip.Prefix) (netSubnet, bool) {
	found, ok := c.subnetOver(p)
	if swarm, in := c.swarmSubnetOver(p); in && (!ok || swarm.prefix.Addr().Less(found.prefix.Addr())) {
		return swarm, true
	}
	return found, ok
}

// exclusiveOver returns a subnet that overlaps p and must not overlap anything.
func (c *content) exclusiveOver(p netip.Prefix) (netSubnet, bool) {
	if c.clusterVersion >= overlapVersion {
		return c.subnetOver(p)
	}
	return c.anySubnetOver(p)
}

// swarmSubnetOver returns the first subnet of a Swarm that overlaps p.
func (c *content) swarmSubnetOver(p netip.Prefix) (found netSubnet, ok bool) {
	look := func(s netSubnet) bool {
		found, ok = s, s.prefix.Overlaps(p)
		return false
	}
	// A subnet that contains p starts at p with some bits cleared.
	for bits := 0; bits <= p.Bits() && !ok && c.swarmSubnets.Len() > 0; bits++ {
		c.swarmSubnets.AscendGreaterOrEqual(netSubnet{netip.PrefixFrom(p.Addr(), bits).Masked(), &network{}}, look)
	}
	return found, ok
}

// subnetConflict refuses subnets that contain a node's address, or for which over finds another network.
func (c *content) subnetConflict(n *network, over func(netip.Prefix) (netSubnet, bool)) *refusal {
	if n.ofSwarm() && c.clusterVersion >= overlapVersion {
		return nil
	}
	for i, s := range n.subnets {
		if other, ok := over(s.prefix); ok && other.net.id != n.id {
			return refuse(statev1.Error_KIND_EXISTS, element("subnets", i),
				"%v overlaps %v of network %s: choose another one", s.prefix, other.prefix, other.net.msg.Name)
		}
		if a, ok := c.nodeWithin(s.prefix); ok {
			return refuse(statev1.Error_KIND_EXISTS, element("subnets", i),
				"%v contains the underlay address %v of node %s, which containers could not reach then: choose another subnet",
				s.prefix, a.addr, a.node.msg.Name)
		}
	}
	return nil
}

// VersionFor returns the lowest cluster version that accepts a command in this state. That is more than Needs if the command makes
// the subnet of a Swarm overlap a node's address or another network.
func (t *Tables) VersionFor(cmd *statev1.Command) uint32 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	inSwarm := func(text string) bool {
		a, _ := netip.ParseAddr(text) // an invalid address is in no subnet
		_, in := t.c.swarmSubnetOver(netip.PrefixFrom(a, a.BitLen()))
		return in
	}
	taken := func(text string) bool {
		p, _ := netip.ParsePrefix(text)
		_, network := t.c.anySubnetOver(p)
		_, node := t.c.nodeWithin(p)
		return network || node
	}
	create := cmd.GetCreateNetwork()
	if slices.ContainsFunc(slices.Concat(cmd.GetAddNode().GetNode().GetAddresses(), cmd.GetUpdateNode().GetAddresses()), inSwarm) ||
		create.GetDocker().GetSwarm() != "" && t.c.createdFrom(create.Docker) == nil && slices.ContainsFunc(create.Subnets, taken) {
		return max(Needs(cmd), overlapVersion)
	}
	return Needs(cmd)
}

// createdFrom returns the network that was created from a network of a Swarm, or nil.
func (c *content) createdFrom(origin *statev1.DockerNetwork) *network {
	for s := range c.swarmSubnets.Ascend {
		if s.net.msg.Docker.Id == origin.Id {
			return s.net
		}
	}
	return nil
}

// onlyCopy refuses a second network for one network of a Swarm, whose managers all try to create it. Before overlapVersion, the
// subnet prevents that.
func (c *content) onlyCopy(n *network) *refusal {
	if !n.ofSwarm() || c.clusterVersion < overlapVersion {
		return nil
	}
	if other := c.createdFrom(n.msg.Docker); other != nil {
		return refuse(statev1.Error_KIND_EXISTS, "docker.id",
			"network %s was created from this Docker network already: use that one", other.msg.Name)
	}
	return nil
}
