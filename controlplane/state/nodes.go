package state

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

func (c *command) bootstrap(k *statev1.Bootstrap) *refusal {
	if c.clusterID != "" {
		return refuse(statev1.Error_KIND_REFUSED, "", "the cluster %s exists already: join it instead", c.clusterID)
	}
	if _, bad := parseID("cluster_id", k.ClusterId); bad != nil {
		return bad
	}
	n, bad := parseNode(c.newcomer(k.Node))
	if bad != nil {
		return bad.under("node")
	}
	if n.msg.Role != statev1.Role_ROLE_MANAGER {
		return invalid("node.role", "the first node of a cluster has to be a manager")
	}
	if bad := checkAllSecrets(k.Secrets); bad != nil {
		return bad.under("secrets")
	}
	c.clusterID = k.ClusterId
	if c.version > c.clusterVersion {
		c.changeVersion(c.version)
	}
	c.changeSettings(settingsOf(k.Settings))
	c.store.secrets = mergeSecrets(nil, k.Secrets, c.index)
	c.commitNode(n)
	return nil
}

// newcomer returns a copy of m with the index, join time and default availability set. It returns nil for nil.
func (c *command) newcomer(m *statev1.Node) *statev1.Node {
	if m == nil {
		return nil
	}
	m = proto.CloneOf(m)
	m.Index, m.Joined = c.index, c.time
	if m.Availability == statev1.Availability_AVAILABILITY_UNSPECIFIED {
		m.Availability = statev1.Availability_AVAILABILITY_ACTIVE
	}
	return m
}

func (c *command) addNode(k *statev1.AddNode) *refusal {
	m := c.newcomer(k.Node)
	old := c.node(idOrZero(m.GetId()))
	if old != nil {
		if !bytes.Equal(old.msg.PublicKey, m.PublicKey) {
			return refuse(statev1.Error_KIND_CONFLICT, "node.public_key",
				"node %s is a member with another key: join under a new ID, as with an empty data directory, or remove that node first",
				m.Id)
		}
		m.Joined = old.msg.Joined
		if k.Node.Availability == statev1.Availability_AVAILABILITY_UNSPECIFIED {
			m.Availability = old.msg.Availability
		}
		if m.Relay == statev1.Relay_RELAY_UNSPECIFIED && !m.BehindNat {
			m.Relay = old.msg.Relay
		}
	}
	n, bad := parseNode(m)
	if bad != nil {
		return bad.under("node")
	}
	return c.changeNode(old, n).under("node")
}

func (c *command) updateNode(k *statev1.UpdateNode) *refusal {
	old, bad := c.knownNode("id", k.Id)
	if bad != nil {
		return bad
	}
	m := proto.CloneOf(old.msg)
	m.Index = c.index
	if k.Role != statev1.Role_ROLE_UNSPECIFIED {
		m.Role = k.Role
	}
	if k.Availability != statev1.Availability_AVAILABILITY_UNSPECIFIED {
		m.Availability = k.Availability
	}
	if len(k.Addresses) > 0 {
		m.Addresses = k.Addresses
	}
	if k.Name != "" {
		m.Name = k.Name
	}
	if len(k.PublicKey) > 0 {
		m.PublicKey = k.PublicKey
	}
	if k.BehindNat != nil {
		m.BehindNat = *k.BehindNat
	}
	if k.Relay != nil {
		m.Relay = *k.Relay
	}
	if k.DnsName != nil {
		m.DnsName = *k.DnsName
	}
	n, bad := parseNode(m)
	if bad != nil {
		return bad
	}
	return c.changeNode(old, n)
}

// changeNode replaces old with n unless they are equal. If old is nil, it adds n.
func (c *command) changeNode(old, n *node) *refusal {
	if old != nil && sameNode(old.msg, n.msg) {
		c.result.Node = proto.CloneOf(old.msg)
		return nil
	}
	if bad := c.nodeConflict(n); bad != nil {
		return bad
	}
	was := old != nil && old.msg.Role == statev1.Role_ROLE_MANAGER
	is := n.msg.Role == statev1.Role_ROLE_MANAGER
	if is && !was && c.managers >= MaxManagers {
		return refuse(statev1.Error_KIND_REFUSED, "role",
			"there are already %d managers, and more would slow down every change: join as a worker, or demote a manager first", c.managers)
	}
	if was && !is && c.managers == 1 {
		return refuse(statev1.Error_KIND_REFUSED, "role", "node %s is the last manager: promote another node first", old.msg.Name)
	}
	c.commitNode(n)
	return nil
}

// sameNode reports whether two records of a node have the same settings.
func sameNode(a, b *statev1.Node) bool {
	sameIdentity := a.Name == b.Name && a.Role == b.Role && bytes.Equal(a.PublicKey, b.PublicKey)
	samePorts := a.ControlPort == b.ControlPort && a.GossipPort == b.GossipPort && a.VxlanPort == b.VxlanPort
	sameReach := a.BehindNat == b.BehindNat && a.Relay == b.Relay && a.DnsName == b.DnsName && slices.Equal(a.Addresses, b.Addresses)
	return sameIdentity && samePorts && sameReach && a.Availability == b.Availability
}

func (c *command) commitNode(n *node) {
	c.putNode(n)
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, Node: proto.CloneOf(n.msg)})
	c.result.Node = proto.CloneOf(n.msg)
}

func (c *command) removeNode(k *statev1.RemoveNode) *refusal {
	n, bad := c.knownNode("id", k.Id)
	if bad != nil {
		return bad
	}
	if n.msg.Role == statev1.Role_ROLE_MANAGER && c.managers == 1 {
		return refuse(statev1.Error_KIND_REFUSED, "id",
			"node %s is the last manager, so the cluster's state would be lost: promote another node first", n.msg.Name)
	}
	for e := range c.onNode(n.id) {
		if !k.Force && !e.idle() {
			return refuse(statev1.Error_KIND_IN_USE, "id",
				"node %s has endpoints, such as %s: remove them first, or use --force to remove them too", n.msg.Name, e.label())
		}
	}
	for _, e := range slices.Collect(c.onNode(n.id)) {
		c.commitRemoval(e)
	}
	c.dropNode(n)
	c.expose()
	c.deltas = append(c.deltas, &statev1.Delta{Index: c.index, RemovedNode: n.msg.Id})
	return nil
}

func (c *command) knownNode(field, id string) (*node, *refusal) {
	n, bad := parseID(field, id)
	if bad != nil {
		return nil, bad
	}
	if found := c.node(n); found != nil {
		return found, nil
	}
	return nil, refuse(statev1.Error_KIND_NOT_FOUND, field, "there is no node %s: see `overlayctl node ls`", id)
}
