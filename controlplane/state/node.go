package state

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

const (
	// MaxManagers is the maximum number of managers. Every change waits for a majority of them.
	MaxManagers = 7

	maxAddresses = 16   // per node
	maxKey       = 1024 // bytes of a node's public key
)

// node is an immutable node record.
type node struct {
	id    uint64
	msg   *statev1.Node // canonical; clone it before returning it to callers
	addrs []netip.Addr
}

// nodeAddr maps a candidate address to its node.
type nodeAddr struct {
	addr netip.Addr
	node *node
}

// sharer tells apart the entries of one address: it is the ID of a node behind NAT, and 0 for the node that owns the address.
func (a nodeAddr) sharer() uint64 {
	if a.node == nil || !a.node.msg.BehindNat {
		return 0
	}
	return a.node.id
}

func (a nodeAddr) less(b nodeAddr) bool {
	return cmp.Or(a.addr.Compare(b.addr), cmp.Compare(a.sharer(), b.sharer())) < 0
}

// parseNode validates a node in isolation and returns its record. It does not retain m.
func parseNode(m *statev1.Node) (*node, *refusal) {
	if m == nil {
		return nil, invalid("", "it is missing: give the node")
	}
	id, bad := parseID("id", m.Id)
	if bad != nil {
		return nil, bad
	}
	if bad := checkName("name", m.Name); bad != nil {
		return nil, bad
	}
	if m.Role != statev1.Role_ROLE_WORKER && m.Role != statev1.Role_ROLE_MANAGER {
		return nil, invalid("role", "%d is not a role: choose worker or manager", m.Role)
	}
	if m.Availability != statev1.Availability_AVAILABILITY_ACTIVE && m.Availability != statev1.Availability_AVAILABILITY_DRAIN {
		return nil, invalid("availability", "%d is not an availability: choose active or drain", m.Availability)
	}
	if bad := cmp.Or(checkNAT(m), checkDNSName(m.DnsName)); bad != nil {
		return nil, bad
	}
	addrs, bad := parseAddresses("addresses", m.Addresses)
	if bad != nil {
		return nil, bad
	}
	for _, p := range []struct {
		field string
		port  uint32
	}{{"control_port", m.ControlPort}, {"gossip_port", m.GossipPort}, {"vxlan_port", m.VxlanPort}} {
		if p.port == 0 || p.port > 65535 {
			return nil, invalid(p.field, "%d is not a port: choose from 1 to 65535", p.port)
		}
	}
	if len(m.PublicKey) == 0 || len(m.PublicKey) > maxKey {
		return nil, invalid("public_key",
			"%d bytes are not a public key: give the key of the node's certificate, of at most %d bytes", len(m.PublicKey), maxKey)
	}
	joined, bad := checkTime("joined", m.Joined)
	if bad != nil {
		return nil, bad
	}
	n := &node{id: id, addrs: addrs, msg: &statev1.Node{
		Id: m.Id, Name: m.Name, Role: m.Role, Availability: m.Availability,
		ControlPort: m.ControlPort, GossipPort: m.GossipPort, VxlanPort: m.VxlanPort,
		PublicKey: bytes.Clone(m.PublicKey), Index: m.Index, Joined: joined, BehindNat: m.BehindNat, Relay: m.Relay,
		DnsName: m.DnsName,
	}}
	for _, a := range addrs {
		n.msg.Addresses = append(n.msg.Addresses, a.String())
	}
	return n, nil
}

// parseAddresses parses a node's candidate addresses. It allows loopback addresses, because several nodes may run on
// one host and the state cannot judge reachability.
func parseAddresses(field string, list []string) ([]netip.Addr, *refusal) {
	if len(list) == 0 {
		return nil, invalid(field, "there is none: give an address at which the other nodes reach this one")
	}
	if len(list) > maxAddresses {
		return nil, invalid(field, "%d addresses are too many: give at most %d", len(list), maxAddresses)
	}
	addrs := make([]netip.Addr, 0, len(list))
	for i, s := range list {
		a, bad := parseAddr(element(field, i), s)
		if bad != nil {
			return nil, bad
		}
		if slices.Contains(addrs, a) {
			return nil, invalid(element(field, i), "%v is listed twice: give it once", a)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// nodeConflict checks a new or updated node for conflicts with the state.
func (c *content) nodeConflict(n *node) *refusal {
	if other := c.nodeNames[n.msg.Name]; other != nil && other.id != n.id {
		return refuse(statev1.Error_KIND_EXISTS, "name", "the name %s belongs to node %s: choose another one", n.msg.Name, other.msg.Id)
	}
	if other := c.nodeKeys[string(n.msg.PublicKey)]; other != nil && other.id != n.id {
		return refuse(statev1.Error_KIND_EXISTS, "public_key",
			"the key belongs to node %s (%s): join with an empty data directory to generate a new one", other.msg.Name, other.msg.Id)
	}
	for i, a := range n.addrs {
		taken, ok := c.nodeAddrs.Get(nodeAddr{addr: a})
		ownedByAnother := ok && taken.node.id != n.id
		if ownedByAnother && !n.msg.BehindNat {
			return refuse(statev1.Error_KIND_EXISTS, element("addresses", i),
				"%v belongs to node %s (%s): give this node another address, or remove that node if it is gone",
				a, taken.node.msg.Name, taken.node.msg.Id)
		}
		if in, ok := c.exclusiveOver(netip.PrefixFrom(a, a.BitLen())); ok {
			return refuse(statev1.Error_KIND_EXISTS, element("addresses", i),
				"%v is in the subnet %v of network %s, whose containers could not reach it then: "+
					"use another address, or remove that network",
				a, in.prefix, in.net.msg.Name)
		}
	}
	return nil
}

// putNode stores a validated node and returns the record that it replaces, if any.
func (c *content) putNode(n *node) (old *node) {
	old, _ = c.nodes.Get(n)
	if old != nil {
		c.dropNode(old)
	}
	c.nodes.ReplaceOrInsert(n)
	c.nodeNames[n.msg.Name] = n
	c.nodeKeys[string(n.msg.PublicKey)] = n
	for _, a := range n.addrs {
		c.nodeAddrs.ReplaceOrInsert(nodeAddr{a, n})
		c.alloc.noteAddr(c, a)
	}
	if n.msg.Role == statev1.Role_ROLE_MANAGER {
		c.managers++
	}
	if n.msg.BehindNat {
		c.behindNAT++
	}
	c.nodeSum += n.digest()
	return old
}

// dropNode removes n from the state.
func (c *content) dropNode(n *node) {
	c.nodes.Delete(n)
	delete(c.nodeNames, n.msg.Name)
	delete(c.nodeKeys, string(n.msg.PublicKey))
	for _, a := range n.addrs {
		c.nodeAddrs.Delete(nodeAddr{a, n})
		c.alloc.noteAddr(c, a)
	}
	if n.msg.Role == statev1.Role_ROLE_MANAGER {
		c.managers--
	}
	if n.msg.BehindNat {
		c.behindNAT--
	}
	c.nodeSum -= n.digest()
}

func (c *content) node(id uint64) *node {
	n, _ := c.nodes.Get(&node{id: id})
	return n
}
