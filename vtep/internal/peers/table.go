package peers

import (
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/datapath/tables"
	"github.com/overlayd/overlayd/vtep/pathmtu"
	"github.com/overlayd/overlayd/vtep/underlay"
)

// Config connects a Table with its VTEP.
type Config struct {
	Tables   *forward.Tables
	Start    time.Time // zero of the packet path's clock
	Port     uint16
	TTL      int
	Checksum bool // IPv4 datagrams have an outer UDP checksum

	// Probes has the callbacks for messages of peers; the Table sets the other fields. nil = path probes are off.
	Probes       *pathmtu.Config
	ZeroChecksum bool   // find out which IPv6 paths carry datagrams without a UDP checksum
	File         string // keeps the results of probes across a restart; "" = none

	// Symmetric gets the endpoints that have to send from the VXLAN port, before they do. It must not call the Table, and may be nil.
	Symmetric func(endpoints []*underlay.Endpoint, behindNAT bool)

	// SendTLS sends a message on the TLS connection to the node with an ID; nil = there are no such connections.
	SendTLS func(node uint64, message []byte) forward.DropReason

	Fast     *tables.Tables // nil = there is no fast path
	FastPath func() bool    // reports whether the fast path still works
	// Publish gets the new destinations and fast-path routes, both indexed by fdb.VTEPID, and the Ethernet devices that lead to
	// peers. It must not call the Table.
	Publish func(locals []netip.Addr, dests []underlay.Destination, direct []*tables.Route, devices []int)

	Health *health.Tracker
	Log    *slog.Logger
}

// Node is a remote host with all the underlay addresses at which it may be reached.
type Node struct {
	// Address names the VTEP: in the peers of networks, in mappings and in every listing.
	Address netip.Addr
	// Candidates are its underlay addresses in order of preference, Address among them; empty = Address alone. If Address is a
	// placeholder (addr.IsPlaceholder), the host is behind NAT, and the others are private addresses that may lead to it.
	Candidates []netip.Addr
	// ID identifies its TLS connection; 0 = it has none.
	ID uint64
}

// Table holds the remote VTEPs. Each of its parts has one job, and none of them knows the Table.
type Table struct {
	Prober *pathmtu.Prober // nil = path probes are off

	cfg         Config
	host        host
	connections connections
	wake        loop.Signal // of Run

	mu       sync.Mutex
	peers    []*peer        // indexed by fdb.VTEPID
	routes   route.Resolver // closed at the end of each update
	cluster  cluster
	networks networks
	probes   probeResults
	proven   provenPaths
	fast     fastRoutes
	filter   rpFilter
}

// peer is a VTEP that has an ID in the forwarding tables.
type peer struct {
	id       fdb.VTEPID
	status   Status // as of the last route lookup
	networks map[*network]bool
	// fits is the size for the interfaces of its networks: the result of the last search, or the MTU of the route.
	fits         mtu.PathMTU
	family       mtu.Family // of fits
	splits       bool       // as in pathmtu.Choice
	routed       bool       // there has been a route, so fits is not a guess
	zeroChecksum bool       // the path carries the fast path's zero-checksum datagrams
	outside      bool       // its route leaves the scope
	byVNI        bool       // the firewall tells its networks apart
	deadPorts    uint32     // as in pathmtu.Choice
	bypass       bypass
	known        lookups
}

// New returns a Table without peers, for a VTEP with these endpoints.
func New(cfg Config, endpoints Endpoints) (*Table, error) {
	t := &Table{
		cfg: cfg, host: host{port: cfg.Port, endpoints: endpoints}, wake: loop.NewSignal(),
		connections: connections{send: cfg.SendTLS}, cluster: newCluster(), networks: newNetworks(), proven: provenPaths{},
	}
	t.fast = fastRoutes{cfg: &t.cfg, host: &t.host, routes: &t.routes}
	t.fast.open()
	if cfg.Probes == nil {
		return t, nil
	}
	t.proven = loadPaths(cfg.File, cfg.Log)
	probes := *cfg.Probes
	if cfg.SendTLS != nil {
		probes.SendTLS = t.connections.sendProbe
	}
	return t, t.openProber(probes)
}

// Close forgets the members of all networks, so that Peers lists none. Run must have returned.
func (t *Table) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.peers {
		clear(p.networks)
	}
	t.fast.blockedReader.Close()
}

// SetNodes records the addresses of nodes, removes those without candidates, and returns the names of those that have changed. The
// caller then opens the endpoints that the nodes need, and calls RefreshNodes.
func (t *Table) SetNodes(nodes ...Node) (changed []netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.cluster.setNodes(nodes)
}

// Nodes returns the nodes by name. The map does not change.
func (t *Table) Nodes() map[netip.Addr]Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.cluster.nodes
}

// ID returns the ID of the VTEP with this name. It takes no lock.
func (t *Table) ID(name netip.Addr) (fdb.VTEPID, bool) {
	id, ok := t.cfg.Tables.Lookup(name)
	return id, ok && t.cfg.Tables.VTEP(id).Name == name
}

// Add returns the ID of a VTEP. For a new one it assigns an ID and looks up the route.
func (t *Table) Add(name netip.Addr) fdb.VTEPID {
	if id, ok := t.ID(name); ok {
		return id
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.add(name)[0].id
}

func (t *Table) add(names ...netip.Addr) (all []*peer) {
	old := len(t.peers)
	ids := t.cfg.Tables.AddVTEPs(names, func(name netip.Addr) mtu.PathMTU {
		if known, ok := t.provenTo(name); ok {
			return known.MTU
		}
		return fallbackPath
	})
	for i, id := range ids {
		if int(id) == len(t.peers) {
			path := t.cfg.Tables.VTEP(id).Path
			t.peers = append(t.peers, &peer{
				id: id, status: Status{Address: names[i]}, networks: map[*network]bool{}, fits: path, family: t.host.family(),
			})
		}
		all = append(all, t.peers[id])
	}
	t.update(t.peers[old:]...)
	return all
}

// find returns the known peers with these names.
func (t *Table) find(names ...netip.Addr) (found []*peer) {
	for _, name := range names {
		if id, ok := t.ID(name); ok {
			found = append(found, t.peers[id])
		}
	}
	return found
}

// members returns the names of the peers that are in a network.
func (t *Table) members() (names []netip.Addr) {
	for _, p := range t.peers {
		if len(p.networks) > 0 {
			names = append(names, p.status.Address)
		}
	}
	return names
}
