package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func (c *command) createNetwork(k *statev1.CreateNetwork) *refusal {
	// Every network is created here, so no client, plugin or stale replica can miss the setting.
	encrypted := k.Encrypted || c.settings.encryptNetworks
	m := &statev1.Network{
		Name: k.Name, Vni: k.Vni, Subnets: k.Subnets, Gateways: k.Gateways, Mtu: k.Mtu, Mss: k.Mss, Index: c.index, Created: c.time,
		WayOut: k.WayOut, Metadata: k.Metadata, FloodRate: k.FloodRate, Encrypted: encrypted,
		ServiceAddresses: k.ServiceAddresses, Docker: k.Docker, Ingress: k.Ingress,
		Id: formatID(c.newID("network", func(id uint64) bool { return c.segments[id] != nil })),
	}
	// Validate before allocating, so that an exhausted pool does not mask an invalid request.
	if bad := checkName("name", m.Name); bad != nil {
		return bad
	}
	nextVNI, nextSubnet := c.alloc.nextVNI, c.alloc.nextSubnet
	if len(m.Subnets) == 0 {
		if len(m.Gateways) > 0 {
			return invalid("gateways", "gateways need a subnet: give subnets too")
		}
		if bad := cmp.Or(checkMTU(m.Mtu, nil), checkMSS(m.Mss, m.Mtu)); bad != nil {
			return bad
		}
		n, p, ok := c.alloc.findSubnet()
		if !ok {
			return refuse(statev1.Error_KIND_EXHAUSTED, "subnets",
				"no /24 of 10.0.0.0/8 is free: give a subnet, or remove networks that are not needed")
		}
		m.Subnets, nextSubnet = []string{p.String()}, n+1
	}
	if m.Vni == 0 {
		vni, ok := c.alloc.findVNI()
		if !ok {
			return refuse(statev1.Error_KIND_EXHAUSTED, "vni",
				"no VNI from %d on is free: give one below, or remove networks that are not needed", firstVNI)
		}
		m.Vni, nextVNI = vni, vni+1
	}
	n, bad := parseNetwork(m)
	if bad != nil {
		return bad
	}
	// A Swarm's subnet may come to overlap an existing network, but whoever can choose must avoid it.
	if bad := cmp.Or(c.networkConflict(n), c.subnetConflict(n, c.anySubnetOver), c.onlyCopy(n), c.onlyIngress(n)); bad != nil {
		return bad
	}
	c.alloc.nextVNI, c.alloc.nextSubnet = nextVNI, nextSubnet
	c.putNetwork(n)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Network: proto.CloneOf(n.msg)})
	c.result.Network = proto.CloneOf(n.msg)
	return nil
}

func (c *command) updateNetwork(k *statev1.UpdateNetwork) *refusal {
	seg, bad := c.knownNetwork("id", k.Id)
	if bad != nil {
		return bad
	}
	m := proto.CloneOf(seg.net.msg)
	if k.WayOut != nil {
		m.WayOut = *k.WayOut
	}
	if k.Metadata != nil {
		m.Metadata = *k.Metadata
	}
	if k.FloodRate != nil {
		m.FloodRate = *k.FloodRate
	}
	if k.ServiceAddresses != nil {
		m.ServiceAddresses = *k.ServiceAddresses
	}
	needsServices := !m.Docker.GetBridgeMode()
	if m.Docker != nil && (m.WayOut != seg.net.msg.WayOut || m.ServiceAddresses != needsServices) {
		return refuse(statev1.Error_KIND_REFUSED, "",
			"Docker created network %s, so this setting cannot change: remove the network in Docker, and create it again", m.Name)
	}
	if !proto.Equal(m, seg.net.msg) {
		m.Index = c.index
		n, bad := parseNetwork(m)
		if bad != nil {
			return bad
		}
		old := c.putNetwork(n)
		c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Network: proto.CloneOf(n.msg)})
		if old.msg.ServiceAddresses != m.ServiceAddresses {
			c.switchServices(n)
		}
	}
	c.result.Network = m
	return nil
}

func (c *command) removeNetwork(k *statev1.RemoveNetwork) *refusal {
	seg, bad := c.knownNetwork("id", k.Id)
	if bad != nil {
		return bad
	}
	endpoints := slices.Collect(c.onNetwork(seg.net.id))
	if used := slices.DeleteFunc(slices.Clone(endpoints), (*endpoint).idle); len(used) > 0 {
		return refuse(statev1.Error_KIND_IN_USE, "id",
			"network %s has %d endpoints, such as %s: remove them first", seg.net.msg.Name, len(used), used[0].label())
	}
	for _, e := range endpoints {
		c.commitRemoval(e)
	}
	c.dropNetwork(seg.net)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, RemovedNetwork: seg.net.msg.Id})
	return nil
}

func (c *command) knownNetwork(field, id string) (*segment, *refusal) {
	n, bad := parseID(field, id)
	if bad != nil {
		return nil, bad
	}
	if seg := c.segments[n]; seg != nil {
		return seg, nil
	}
	return nil, refuse(statev1.Error_KIND_NOT_FOUND, field, "there is no network %s: see `overlayctl network ls`", id)
}
