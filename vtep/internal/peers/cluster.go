package peers

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// cluster holds the nodes and their roles. A VTEP without keys or without path probes has only nodes.
type cluster struct {
	nodes   map[netip.Addr]Node         // by name
	sources map[netip.Addr][]netip.Addr // of the routes to each node; a cache
	member  bool                        // probes are authenticated, so paths may split datagrams, and pass NAT and relays
	self    netip.Addr                  // identifies this host
	hubs    []pathmtu.Hub
}

func newCluster() cluster {
	return cluster{nodes: map[netip.Addr]Node{}, sources: map[netip.Addr][]netip.Addr{}}
}

func (c *cluster) setNodes(nodes []Node) (changed []netip.Addr) {
	for _, n := range nodes {
		if old := c.nodes[n.Address]; old.ID == n.ID && slices.Equal(old.Candidates, n.Candidates) {
			continue
		}
		if len(changed) == 0 { // callers of Table.Nodes keep the old map
			c.nodes = maps.Clone(c.nodes)
		}
		changed = append(changed, n.Address)
		c.nodes[n.Address] = n
		if len(n.Candidates) == 0 {
			delete(c.nodes, n.Address)
		}
		delete(c.sources, n.Address)
	}
	return changed
}

func (c *cluster) behindNAT() bool { return c.member && addr.IsPlaceholder(c.self) }

// hub reports whether a node is a hub, and whether it is also a relay.
func (c *cluster) hub(name netip.Addr) (isHub, relays bool) {
	for _, h := range c.hubs {
		if c.member && h.Address == name {
			return true, h.Relays
		}
	}
	return false, false
}

// served returns the nodes that this host needs a path to without a common network. A hub needs one to every node.
func (c *cluster) served() (names []netip.Addr) {
	if isHub, _ := c.hub(c.self); isHub {
		return slices.SortedFunc(maps.Keys(c.nodes), netip.Addr.Compare)
	}
	for _, h := range c.hubs {
		if c.isNode(h.Address) {
			names = append(names, h.Address)
		}
	}
	return names
}

// isNode reports whether a peer is another node of this host's cluster.
func (c *cluster) isNode(name netip.Addr) bool {
	_, known := c.nodes[name]
	return known && c.member
}

// usesNAT reports whether this host or another node is behind NAT.
func (c *cluster) usesNAT() bool {
	for name := range c.nodes {
		if c.member && addr.IsPlaceholder(name) {
			return true
		}
	}
	return c.behindNAT()
}

// SetKeys sets the keys of path probes, and the address that identifies this host. The caller then calls Resize.
func (t *Table) SetKeys(keys probe.Keys, self netip.Addr) {
	if t.Prober == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	changed := t.cluster.member == keys.Public() || t.cluster.self != self
	t.cluster.member, t.cluster.self = !keys.Public(), self
	if changed {
		t.followCluster()
	}
	t.Prober.SetKeys(keys, self)
}

// AtOtherSite reports whether a name is that of a node, and this host is behind NAT. The name may then be an address that this host has
// too, or be of a family that it lacks.
func (t *Table) AtOtherSite(name netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.cluster.behindNAT() && t.cluster.isNode(name)
}

// BehindNAT reports whether SetKeys has said that this host is behind NAT.
func (t *Table) BehindNAT() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.cluster.behindNAT()
}

// SetHubs replaces the hubs. The caller then calls Resize.
func (t *Table) SetHubs(hubs []pathmtu.Hub) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Prober == nil || slices.Equal(t.cluster.hubs, hubs) {
		return
	}
	t.cluster.hubs = slices.Clone(hubs)
	t.followCluster()
	t.Prober.SetHubs(hubs)
}

func (t *Table) followCluster() {
	_, relays := t.cluster.hub(t.cluster.self)
	t.cfg.Tables.SetRelaying(relays)
	t.connections.follow(&t.cluster)
	t.feed()
	t.update(t.peers...)
	t.updateExpected()
}

// followNAT tells Config.Symmetric which endpoints have to send from the VXLAN port.
func (t *Table) followNAT() {
	var endpoints Endpoints
	if t.cluster.usesNAT() {
		endpoints = t.host.endpoints
	}
	if t.cfg.Symmetric != nil {
		t.cfg.Symmetric(endpoints, t.cluster.behindNAT())
	}
}
