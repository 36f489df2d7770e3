package state

import (
	"cmp"
	"hash/maphash"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/btree"
	"google.golang.org/protobuf/proto"

	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// Tables gives read access to the networks, nodes and endpoints of a Store or a Replica. It is safe for concurrent use.
// Its methods return copies.
type Tables struct {
	mu sync.RWMutex // also guards the enclosing Store or Replica
	c  *content
}

// content is the public state with its lookup indexes. The trees are copy-on-write: see freeze.
type content struct {
	clusterID      string
	index          uint64 // index of the last entry that changed the content
	clusterVersion uint32 // active cluster version; set by setVersion
	settings       settings

	nodes     *btree.BTreeG[*node]
	nodeNames map[string]*node
	nodeKeys  map[string]*node
	nodeAddrs *btree.BTreeG[nodeAddr]
	managers  int
	behindNAT int    // nodes
	nodeSum   uint64 // sum of the digests of the nodes, the cluster version, the settings and the policies

	networks *btree.BTreeG[*network]
	segments map[uint64]*segment
	netNames map[string]*network
	vnis     map[uint32]*network
	subnets  *btree.BTreeG[netSubnet] // except those of Swarms

	swarmSubnets *btree.BTreeG[netSubnet] // these may overlap

	byID, byNode, byNetwork endpointTree // all endpoints; ties are ordered by ID
	byLease                 endpointTree // leased endpoints, by expiry
	byMAC                   *index       // keyed per network
	byIP4, byIP6            *index       // keyed per network; endpoints with that family only
	byName                  *index       // keyed per network; named endpoints only

	policies *btree.BTreeG[*policy]

	alloc *allocator // nil in a replica, which does not allocate
}

// degree gives B-tree nodes of 31 to 63 entries.
const degree = 32

// endpointTree is an ordered set of endpoints.
type endpointTree struct{ *btree.BTreeG[*endpoint] }

// newEndpointTree returns a tree ordered by compare, which must be a total order.
func newEndpointTree(compare func(a, b *endpoint) int) endpointTree {
	return endpointTree{btree.NewG(degree, func(a, b *endpoint) bool { return compare(a, b) < 0 })}
}

// find returns the endpoint that compares equal to e, or nil.
func (t endpointTree) find(e *endpoint) *endpoint {
	found, _ := t.Get(e)
	return found
}

// list returns all endpoints in the order of the tree.
func (t endpointTree) list() []*endpoint {
	return slices.AppendSeq(make([]*endpoint, 0, t.Len()), func(yield func(*endpoint) bool) { t.Ascend(yield) })
}

func newContent(alloc *allocator) *content {
	byID := func(a, b *endpoint) int { return cmp.Compare(a.id, b.id) }
	return &content{
		clusterVersion: firstVersion,
		nodes:          btree.NewG(degree, func(a, b *node) bool { return a.id < b.id }),
		nodeNames:      map[string]*node{},
		nodeKeys:       map[string]*node{},
		nodeAddrs:      btree.NewG(degree, nodeAddr.less),

		networks: btree.NewG(degree, func(a, b *network) bool { return a.id < b.id }),
		segments: map[uint64]*segment{},
		netNames: map[string]*network{},
		vnis:     map[uint32]*network{},
		subnets:  btree.NewG(degree, func(a, b netSubnet) bool { return a.prefix.Addr().Less(b.prefix.Addr()) }),
		swarmSubnets: btree.NewG(degree, func(a, b netSubnet) bool {
			return cmp.Or(
				a.prefix.Addr().Compare(b.prefix.Addr()),
				cmp.Compare(a.prefix.Bits(), b.prefix.Bits()),
				cmp.Compare(a.net.id, b.net.id),
			) < 0
		}),

		byID:      newEndpointTree(byID),
		byNode:    newEndpointTree(func(a, b *endpoint) int { return cmp.Or(cmp.Compare(a.node, b.node), byID(a, b)) }),
		byNetwork: newEndpointTree(func(a, b *endpoint) int { return cmp.Or(cmp.Compare(a.network, b.network), byID(a, b)) }),
		byLease: newEndpointTree(func(a, b *endpoint) int {
			return cmp.Or(cmp.Compare(a.leaseSeconds, b.leaseSeconds), cmp.Compare(a.leaseNanos, b.leaseNanos), byID(a, b))
		}),
		byMAC:  newIndex(func(e *endpoint) addr.MAC { return e.mac }),
		byIP4:  newIndex(func(e *endpoint) uint32 { return e.ip4 }),
		byIP6:  newIndex(func(e *endpoint) [16]byte { return e.ip6 }),
		byName: newIndex(func(e *endpoint) string { return e.name }),
		alloc:  alloc,

		policies: newPolicyTree(),
	}
}

// share returns an independent copy of c without the allocator. Records are immutable and shared. Trees are
// copy-on-write. The caller must hold the write lock, because Clone modifies a tree's metadata.
func (c *content) share() *content {
	out := *c
	out.alloc, out.policies = nil, c.policies.Clone()
	out.nodes, out.nodeAddrs = c.nodes.Clone(), c.nodeAddrs.Clone()
	out.nodeNames, out.nodeKeys = maps.Clone(c.nodeNames), maps.Clone(c.nodeKeys)
	out.networks, out.subnets, out.swarmSubnets = c.networks.Clone(), c.subnets.Clone(), c.swarmSubnets.Clone()
	out.netNames, out.vnis = maps.Clone(c.netNames), maps.Clone(c.vnis)
	out.segments = make(map[uint64]*segment, len(c.segments))
	for id, seg := range c.segments {
		own := *seg
		out.segments[id] = &own
	}
	out.byID, out.byNode, out.byNetwork, out.byLease = c.byID.clone(), c.byNode.clone(), c.byNetwork.clone(), c.byLease.clone()
	out.byMAC, out.byIP4, out.byIP6, out.byName = c.byMAC.clone(), c.byIP4.clone(), c.byIP6.clone(), c.byName.clone()
	return &out
}

func (t endpointTree) clone() endpointTree { return endpointTree{t.Clone()} }

// newIndex returns an index keyed by network and key.
func newIndex[K comparable](key func(*endpoint) K) *index {
	type full struct {
		network uint64
		key     K
	}
	seed := maphash.MakeSeed()
	return &index{
		hash: func(e *endpoint) uint64 { return maphash.Comparable(seed, full{e.network, key(e)}) },
		same: func(a, b *endpoint) bool { return a.network == b.network && key(a) == key(b) },
	}
}

// updateIndexes inserts or removes e, by calling tree and table for each tree and index that applies to it.
func (c *content) updateIndexes(e *endpoint, tree func(endpointTree, *endpoint) (*endpoint, bool), table func(*index, *endpoint)) {
	tree(c.byID, e)
	tree(c.byNode, e)
	tree(c.byNetwork, e)
	table(c.byMAC, e)
	if e.leased {
		tree(c.byLease, e)
	}
	if e.ip4 != 0 {
		table(c.byIP4, e)
	}
	if e.ip6 != [16]byte{} {
		table(c.byIP6, e)
	}
	if e.name != "" {
		table(c.byName, e)
	}
}

// ClusterID returns the ID of the cluster, or "" before there is one.
func (t *Tables) ClusterID() string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.clusterID
}

// Index returns the index of the last Raft log entry that changed the public state.
func (t *Tables) Index() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.index
}

// Network returns the network with this ID, or nil.
func (t *Tables) Network(id string) *statev1.Network {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if seg := t.c.segments[idOrZero(id)]; seg != nil {
		return proto.CloneOf(seg.net.msg)
	}
	return nil
}

// NetworkByName returns the network with this name, or nil.
func (t *Tables) NetworkByName(name string) *statev1.Network {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if n := t.c.netNames[name]; n != nil {
		return proto.CloneOf(n.msg)
	}
	return nil
}

// Networks returns all networks, sorted by ID.
func (t *Tables) Networks() []*statev1.Network {
	t.mu.RLock()
	defer t.mu.RUnlock()
	out := make([]*statev1.Network, 0, t.c.networks.Len())
	for n := range t.c.networks.Ascend {
		out = append(out, proto.CloneOf(n.msg))
	}
	return out
}

// Node returns the node with this ID, or nil.
func (t *Tables) Node(id string) *statev1.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if n := t.c.node(idOrZero(id)); n != nil {
		return proto.CloneOf(n.msg)
	}
	return nil
}

// NodeByName returns the node with this name, or nil.
func (t *Tables) NodeByName(name string) *statev1.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if n := t.c.nodeNames[name]; n != nil {
		return proto.CloneOf(n.msg)
	}
	return nil
}

// Nodes returns all nodes, sorted by ID.
func (t *Tables) Nodes() []*statev1.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	out := make([]*statev1.Node, 0, t.c.nodes.Len())
	for n := range t.c.nodes.Ascend {
		out = append(out, proto.CloneOf(n.msg))
	}
	return out
}

// Managers returns the nodes that are managers, sorted by ID. It is far cheaper than Nodes.
func (t *Tables) Managers() []*statev1.Node {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var out []*statev1.Node
	for n := range t.c.nodes.Ascend {
		if n.msg.Role == statev1.Role_ROLE_MANAGER {
			out = append(out, proto.CloneOf(n.msg))
		}
	}
	return out
}

// NodeCount returns the number of nodes.
func (t *Tables) NodeCount() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.nodes.Len()
}

// ControlPort returns the control port of the node with this ID, or 0. It is far cheaper than Node.
func (t *Tables) ControlPort(id string) uint16 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if n := t.c.node(idOrZero(id)); n != nil {
		return uint16(n.msg.ControlPort)
	}
	return 0
}

// NodeNames returns the names of all nodes by ID. It is far cheaper than Nodes.
func (t *Tables) NodeNames() map[string]string {
	t.mu.RLock()
	defer t.mu.RUnlock()
	out := make(map[string]string, t.c.nodes.Len())
	for n := range t.c.nodes.Ascend {
		out[n.msg.Id] = n.msg.Name
	}
	return out
}

// NodeAddresses returns the Addresses of the node with this ID, and whether it exists. It is far cheaper than Node.
func (t *Tables) NodeAddresses(id string) (_ []netip.Addr, exists bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	n := t.c.node(idOrZero(id))
	if n == nil {
		return nil, false
	}
	return Addresses(n.msg), true
}

// Endpoint returns the endpoint with this ID, or nil.
func (t *Tables) Endpoint(id string) *statev1.Endpoint {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.endpoint(idOrZero(id)).message()
}

// EndpointByName returns the endpoint with this name on the network with this ID, or nil.
func (t *Tables) EndpointByName(networkID, name string) *statev1.Endpoint {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.byName.find(&endpoint{network: idOrZero(networkID), name: name}).message()
}

// EndpointByIP returns the endpoint with this address on the network with this ID, or nil.
func (t *Tables) EndpointByIP(networkID string, a netip.Addr) *statev1.Endpoint {
	if !a.IsValid() {
		return nil
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.c.withIP(idOrZero(networkID), a).message()
}

// Endpoints returns the endpoints that match a network ID and a node ID, sorted by ID. "" matches all. It builds the
// messages outside the lock, so a large result does not block writers.
func (t *Tables) Endpoints(networkID, nodeID string) []*statev1.Endpoint {
	if records := t.endpointRecords(networkID, nodeID); len(records) > 0 {
		return messages(records)
	}
	return nil
}

// AllowedAddresses returns the additional prefixes of all endpoints on the network with this ID. It is far cheaper than Endpoints.
func (t *Tables) AllowedAddresses(networkID string) (all []netip.Prefix) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for e := range t.c.onNetwork(idOrZero(networkID)) {
		if e.rights != (rights{}) {
			all = append(all, e.rights.prefixes()...)
		}
	}
	return all
}

func (t *Tables) endpointRecords(networkID, nodeID string) []*endpoint {
	network, node := idOrZero(networkID), idOrZero(nodeID)
	t.mu.RLock()
	defer t.mu.RUnlock()
	switch {
	case nodeID != "" && node == 0: // node 0 would match the services
		return nil
	case nodeID != "":
		onOtherNetwork := func(e *endpoint) bool { return networkID != "" && e.network != network }
		return slices.DeleteFunc(slices.Collect(t.c.onNode(node)), onOtherNetwork)
	case networkID != "":
		return slices.Collect(t.c.onNetwork(network))
	}
	return t.c.byID.list()
}

// onNode yields the endpoints of a node, sorted by ID.
func (c *content) onNode(node uint64) iter.Seq[*endpoint] {
	return func(yield func(*endpoint) bool) {
		c.byNode.AscendGreaterOrEqual(&endpoint{node: node}, func(e *endpoint) bool { return e.node == node && yield(e) })
	}
}

// onNetwork yields the endpoints of a network, sorted by ID.
func (c *content) onNetwork(network uint64) iter.Seq[*endpoint] {
	return func(yield func(*endpoint) bool) {
		c.byNetwork.AscendGreaterOrEqual(&endpoint{network: network}, func(e *endpoint) bool { return e.network == network && yield(e) })
	}
}

func (c *content) endpoint(id uint64) *endpoint { return c.byID.find(&endpoint{id: id}) }

// withIP returns the endpoint that owns an address on a network, or nil.
func (c *content) withIP(network uint64, a netip.Addr) *endpoint {
	if a.Is4() {
		return c.byIP4.find(&endpoint{network: network, ip4: of4(a)})
	}
	return c.byIP6.find(&endpoint{network: network, ip6: a.As16()})
}
