package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// VTEP is what a Follower needs of a VTEP. *vtep.VTEP implements it.
type VTEP interface {
	AddNetwork(vtep.Network) error
	RemoveNetwork(name string) error
	SetPeers(network string, peers []netip.Addr) error
	SetMapping(network string, m addr.Mapping) error
	RemoveMapping(network string, mac addr.MAC) error
	Attach(network string, a vtep.Attachment) (vtep.Attached, error)
	Detach(network, id string) error
	Attachments(network string) []vtep.Attached
	Unclaimed(network string) ([]string, error)
	RemoveOrphans(keep []addr.VNI) (removed []addr.VNI, err error)
	SetNode(vtep.Node) error
	RemoveNode(address netip.Addr)
	SetProbeKeys(keys [][]byte, self netip.Addr) error
	Paths() []vtep.PathStatus
}

// resolving is a VTEP whose networks can have a DNS server.
type resolving interface {
	ListenDNS(network string) (net.PacketConn, net.Listener, error)
}

// asking is a VTEP that reports when it holds frames of unknown stations.
type asking interface{ OnUnknown(func()) }

// Underlay opens and closes the VTEP of a host that has one only while it is in a cluster.
type Underlay interface {
	// Open returns the VTEP. It uses those of the addresses that this host has.
	Open(addresses []netip.Addr) (VTEP, error)
	// Move makes the open VTEP use other addresses, unless the configuration file sets them.
	Move(addresses []netip.Addr) error
	Close() error
}

// Follower brings changes of the cluster's state to the VTEP.
type Follower struct {
	cp       *controlplane.Node
	underlay Underlay
	file     string
	log      *slog.Logger

	mu       sync.Mutex
	caught   *sync.Cond // index rose
	index    uint64
	vtep     VTEP // nil while there is none
	local    []netip.Addr
	here     []netip.Addr // this node's addresses, if the managers may not know them yet
	noVTEP   string       // why there is no VTEP; "" = no known reason
	nodes    map[string]*statev1.Node
	reached  reached
	keys     *keyring
	networks map[string]*network
	at       map[string]*network    // by ID of the endpoint
	attached map[string]*attachment // by ID of the endpoint
	notes    notes                  // the rest of the file
	changed  bool                   // an attachment has changed, and saveChanges has to write the file
	unsaved  string                 // why the file is out of date; "" = it is not
	told     []loss
	known    chan struct{} // capacity 1: what the managers know of this node may have changed
	untidy   chan struct{} // capacity 1: tidy has something to do

	claiming sync.Mutex // one claim at a time; taken before mu
	home     uint64     // ID of the host's network namespace
	boot     string     // see bootID
	stock    stock
	naming   *naming // nil: no names are served
	aliases  aliases
}

// network is a network of the cluster.
type network struct {
	state     *statev1.Network
	endpoints map[string]*statev1.Endpoint
	on        map[string]int               // number of endpoints by ID of the node
	ports     map[string]*statev1.Endpoint // the hosts' own ports, by ID of the node
	problem   string                       // why it could not be updated; "" = no problem

	port    hostPort
	noPort  error     // why this host has no port
	resting time.Time // since when this host has a port and no containers; zero = it has some, or no port
	busy    time.Time // when this host was last seen to have containers

	up        bool   // the VTEP has it
	claimed   bool   // the interfaces of an earlier daemon are dealt with
	vtepName  string // its name there
	peers     []netip.Addr
	floodRate uint32
	mappings  map[string]addr.Mapping // that the VTEP has, by ID of the endpoint
	unsettled map[string]bool         // IDs of the endpoints whose mappings may have to change
}

// NewFollower returns a follower that stores the list of attached endpoints in file. Call Run next.
func NewFollower(cp *controlplane.Node, u Underlay, file string, log *slog.Logger) (*Follower, error) {
	f := &Follower{
		cp: cp, underlay: u, file: file, log: log, reached: newReached(),
		nodes: map[string]*statev1.Node{}, networks: map[string]*network{}, at: map[string]*network{},
		known: make(chan struct{}, 1), aliases: aliases{by: map[string][]string{}}, untidy: make(chan struct{}, 1),
		stock: stock{fresh: cp.Fresh, kept: map[string]time.Time{}, leaving: map[string]*attachment{}, wanted: map[claimed]time.Time{}},
	}
	f.caught = sync.NewCond(&f.mu)
	f.keys = newKeyring(cp, log)
	var err error
	if f.home, err = link.NamespaceID(); err != nil {
		return nil, err
	}
	f.boot = bootID(f.home)
	f.loadAttachments()
	return f, nil
}

// Run follows the control plane until ctx ends.
func (f *Follower) Run(ctx context.Context) error {
	w := f.cp.Watch()
	defer w.Close()
	f.cp.SetYielder(f.yield)
	defer f.stopAllNames()
	var tidying sync.WaitGroup
	defer tidying.Wait()
	tidying.Go(func() { f.keys.run(ctx) })
	tidying.Go(func() {
		tick := time.NewTicker(retryEvery)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				f.tidy(ctx)
				f.keepStock(ctx)
			case <-f.untidy:
				f.tidy(ctx)
			case <-ctx.Done():
				return
			}
		}
	})
	for {
		u, err := w.Next(ctx)
		if err != nil {
			return nil // ctx has ended
		}
		f.applyUpdate(u)
	}
}

// applyUpdate makes the VTEP follow an update of the state.
func (f *Follower) applyUpdate(u controlplane.Update) {
	f.mu.Lock()
	defer f.mu.Unlock()
	defer f.saveChanges()
	dirty := map[string]bool{}
	if u.Reset {
		f.nodes, f.at = map[string]*statev1.Node{}, map[string]*network{}
		f.reached.markAll()
		for id, n := range f.networks {
			for e := range n.endpoints {
				f.aliases.change(n.endpoints[e], nil)
				n.drop(e)
			}
			dirty[id] = true
		}
		for _, a := range f.attached {
			f.network(a.Network)
			dirty[a.Network] = true // it may be gone, with its attachments
		}
	}
	there := map[string]bool{}
	for _, d := range u.Deltas {
		f.applyDelta(d, dirty, there)
		if a := f.attached[d.Endpoint.GetId()]; a != nil {
			f.changed = a.permit(d.Endpoint) || f.changed
		}
		if a := f.attached[d.RemovedEndpoint]; a != nil && !u.Replaced && !a.mayHaveLapsed() && !a.Untold {
			a.dismissed = true
		}
	}
	if u.Reset {
		for id, n := range f.networks {
			if !there[id] {
				n.state = nil
			}
		}
	}
	f.index = u.Index
	for _, a := range f.attached {
		if a.Network != "" {
			continue
		}
		for id, n := range f.networks {
			if n.state != nil && n.state.Vni == a.VNI {
				a.Network, dirty[id] = id, true
			}
		}
	}
	if f.vtep != nil || f.noVTEP == "" || u.Reset { // otherwise it is retried later
		f.openUnderlay()
	}
	moved := len(f.reached.look) > 0
	f.stateNodes()
	if moved {
		f.sizePackets() // the path to a new node is not known yet
	}
	// Removed networks come first: new ones may have their names and VNIs.
	for _, gone := range []bool{true, false} {
		for id := range dirty {
			if n := f.networks[id]; n != nil && (n.state == nil) == gone {
				f.settleWithoutDNS(id)
			}
		}
	}
	if len(dirty) > 0 {
		f.nameAttached()
		reconcileStandby(f)
	}
	f.forgetNodes()
	f.caught.Broadcast()
	f.checkReaddressed(u)
}

// applyDelta records one delta, and marks the networks that it concerns.
func (f *Follower) applyDelta(d *statev1.Delta, dirty, there map[string]bool) {
	switch {
	case d.Network != nil:
		n := f.network(d.Network.Id)
		n.state = d.Network
		dirty[d.Network.Id], there[d.Network.Id] = true, true
	case d.RemovedNetwork != "":
		f.network(d.RemovedNetwork).state = nil
		dirty[d.RemovedNetwork] = true
	case d.Node != nil:
		f.nodes[d.Node.Id], f.reached.look[d.Node.Id] = d.Node, true
		f.mark(d.Node.Id, dirty)
	case d.RemovedNode != "":
		delete(f.nodes, d.RemovedNode)
		f.reached.look[d.RemovedNode] = true
		f.mark(d.RemovedNode, dirty)
	case d.Endpoint != nil:
		n := f.network(d.Endpoint.Network)
		f.aliases.change(n.endpoints[d.Endpoint.Id], d.Endpoint)
		n.drop(d.Endpoint.Id)
		n.endpoints[d.Endpoint.Id] = d.Endpoint
		if d.Endpoint.Host {
			n.ports[d.Endpoint.Node] = d.Endpoint
		}
		n.on[d.Endpoint.Node]++
		f.at[d.Endpoint.Id] = n
		if a := f.attached[d.Endpoint.Id]; a != nil {
			a.Confirmed = a.Confirmed || d.Endpoint.LeaseEnd == nil
			a.Untold = a.Untold || a.unlisted && d.Endpoint.Spare
			a.unlisted = false
		}
		dirty[d.Endpoint.Network] = true
	case d.RemovedEndpoint != "":
		if n := f.at[d.RemovedEndpoint]; n != nil {
			dirty[n.endpoints[d.RemovedEndpoint].Network] = true
			f.aliases.change(n.endpoints[d.RemovedEndpoint], nil)
			n.drop(d.RemovedEndpoint)
			delete(f.at, d.RemovedEndpoint)
		}
	}
}

// drop removes an endpoint, if it is known, and marks its mapping.
func (n *network) drop(id string) {
	if n.up { // otherwise the network gets all mappings when it is added
		n.unsettled[id] = true
	}
	e := n.endpoints[id]
	if e == nil {
		return
	}
	delete(n.endpoints, id)
	if e.Host {
		delete(n.ports, e.Node)
	}
	if n.on[e.Node]--; n.on[e.Node] == 0 {
		delete(n.on, e.Node)
	}
}

// mark marks the networks on which a node has endpoints, and the mappings of these.
func (f *Follower) mark(node string, dirty map[string]bool) {
	for id, n := range f.networks {
		if n.on[node] == 0 {
			continue
		}
		dirty[id] = true
		for _, e := range n.endpoints {
			if n.up && e.Node == node {
				n.unsettled[e.Id] = true
			}
		}
	}
}

func (f *Follower) network(id string) *network {
	n := f.networks[id]
	if n == nil {
		n = &network{
			endpoints: map[string]*statev1.Endpoint{}, on: map[string]int{}, ports: map[string]*statev1.Endpoint{},
			mappings: map[string]addr.Mapping{}, unsettled: map[string]bool{},
		}
		f.networks[id] = n
	}
	return n
}

// openUnderlay opens the VTEP of this host when it has joined a cluster, and closes it when it has left.
func (f *Follower) openUnderlay() {
	self, _ := f.cp.Self()
	node := f.nodes[self]
	switch {
	case node != nil && f.vtep == nil:
		local := addresses(node)
		if f.here != nil {
			local = f.here
		}
		v, err := f.underlay.Open(local)
		if err != nil {
			if f.noVTEP != err.Error() {
				f.log.Error("cannot forward for the cluster yet", "error", err, "retry", retryEvery)
			}
			f.noVTEP = err.Error()
			return
		}
		f.vtep, f.local, f.noVTEP = v, local, ""
		f.keys.use(v)
		if v, ok := v.(asking); ok {
			v.OnUnknown(f.cp.Ask)
		}
		f.wakeAddresses() // this node may have become a member after the update that has it
		for id := range f.nodes {
			f.reached.look[id] = true
		}
		f.stateNodes()
		var keep []addr.VNI
		for _, a := range f.attached {
			keep = append(keep, addr.VNI(a.VNI)) // also of networks that an old copy does not know
		}
		if _, err := v.RemoveOrphans(keep); err != nil {
			f.log.Warn("cannot remove leftovers of the previous daemon", "error", err)
		}
		for id := range f.networks {
			f.settle(id)
		}
	case self == "" && f.vtep != nil:
		for id := range f.networks {
			f.networks[id].state = nil
			f.settle(id)
		}
		f.leaveNodes()
		f.keys.use(nil)
		f.forgetAttached()
		if err := f.underlay.Close(); err != nil {
			f.log.Warn("the VTEP did not shut down cleanly", "error", err)
		}
		f.vtep = nil
	}
	if self == "" {
		f.noVTEP, f.here = "", nil
	}
}

// settle updates one network of the VTEP. It retries later what fails.
func (f *Follower) settle(id string) {
	f.settleWithoutDNS(id)
	f.nameAttached()
	reconcileStandby(f)
}

// settleWithoutDNS leaves nameAttached, which looks at all networks, to the caller.
func (f *Follower) settleWithoutDNS(id string) {
	n := f.networks[id]
	f.dropStale(id, n)
	if f.vtep == nil {
		return
	}
	err := f.updateNetwork(id, n)
	if err != nil {
		if n.problem != err.Error() {
			f.log.Warn("cannot update a network; will retry", "network", n.name(id), "error", err, "retry", retryEvery)
		}
		n.problem = err.Error()
		return
	}
	n.problem = ""
	if n.state == nil {
		delete(f.networks, id)
	}
}

func (n *network) name(id string) string {
	if n.state != nil {
		return n.state.Name
	}
	return id
}

func (f *Follower) updateNetwork(id string, n *network) error {
	if n.state == nil || !f.hasAttached(id) {
		return f.removeNetwork(id, n)
	}
	peers := f.peers(n)
	if n.state.Encrypted {
		if err := f.keys.able(); err != nil {
			return err
		}
	}
	if !n.up {
		mappings := map[string]addr.Mapping{}
		for e := range n.endpoints {
			if m, ok := f.mapping(n, e); ok {
				mappings[e] = m
			}
		}
		if err := f.vtep.AddNetwork(vtep.Network{
			Name: n.state.Name, VNI: addr.VNI(n.state.Vni), Peers: peers, MTU: mtu.OverlayMTU(n.state.Mtu), MSS: mtu.MSS(n.state.Mss),
			Mappings: slices.Collect(maps.Values(mappings)), Gateways: gateways(n.state), Sandbox: true, Isolate: true,
			Subnets: subnets(n.state), FloodRate: int(n.state.FloodRate),
			Sealed: n.state.Encrypted,
			// Such a network cannot be part of a loop, because none of its endpoints sends a host's own datagrams.
			AllowNested: true,
		}); err != nil {
			return err
		}
		n.up, n.claimed, n.vtepName, n.peers, n.mappings, n.floodRate = true, false, n.state.Name, peers, mappings, n.state.FloodRate
		clear(n.unsettled)
	}
	if err := f.settleFloodRate(n); err != nil {
		return err
	}
	// Add new peers before the mappings that use them, and remove old ones afterwards.
	both := slices.DeleteFunc(union(n.peers, peers), func(a netip.Addr) bool { return slices.Contains(f.local, a) })
	if !slices.Equal(both, n.peers) {
		if err := f.vtep.SetPeers(n.vtepName, both); err != nil {
			return err
		}
		n.peers = both
	}
	if err := f.settleMappings(n); err != nil {
		return err
	}
	if !slices.Equal(n.peers, peers) {
		if err := f.vtep.SetPeers(n.vtepName, peers); err != nil {
			return err
		}
		n.peers = peers
	}
	// One container that cannot be attached does not keep DNS from the others.
	return errors.Join(f.settlePort(id, n), f.attachAll(id, n), f.dropUnclaimed(n), f.startNames(id, n))
}

// settleMappings updates only the mappings that may have changed: there may be 100,000.
func (f *Follower) settleMappings(n *network) error {
	// Remove old mappings first: another endpoint may have their MAC or IP address now.
	for e := range n.unsettled {
		old, had := n.mappings[e]
		if m, ok := f.mapping(n, e); !had || ok && m.MAC == old.MAC {
			continue
		}
		if err := f.vtep.RemoveMapping(n.vtepName, old.MAC); err != nil {
			return err
		}
		delete(n.mappings, e)
	}
	for e := range n.unsettled {
		old, had := n.mappings[e]
		if m, ok := f.mapping(n, e); ok && !(had && same(old, m)) {
			if err := f.vtep.SetMapping(n.vtepName, m); err != nil {
				return err
			}
			n.mappings[e] = m
		}
		delete(n.unsettled, e)
	}
	return nil
}

func (f *Follower) removeNetwork(id string, n *network) error {
	if !n.up {
		return nil
	}
	f.stopNames(id)
	if err := f.vtep.RemoveNetwork(n.vtepName); err != nil && !errors.Is(err, vtep.ErrNoNetwork) {
		return err
	}
	n.up, n.peers, n.mappings, n.port = false, nil, map[string]addr.Mapping{}, hostPort{}
	clear(n.unsettled)
	return nil
}

// peers returns the other hosts that have endpoints on a network, sorted.
func (f *Follower) peers(n *network) []netip.Addr {
	self, _ := f.cp.Self()
	var peers []netip.Addr
	for id := range n.on {
		if node := f.nodes[id]; id != self && node != nil {
			if a := f.reach(node); a.IsValid() { // otherwise the two hosts have no address family in common
				peers = append(peers, a)
			}
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	return peers
}

// mapping returns the mapping of an endpoint that is on another host which can be reached.
func (f *Follower) mapping(n *network, id string) (addr.Mapping, bool) {
	e := n.endpoints[id]
	if e == nil || len(e.Mac) != 6 {
		return addr.Mapping{}, false
	}
	node := f.nodes[e.Node]
	if self, _ := f.cp.Self(); e.Node == self || node == nil {
		return addr.Mapping{}, false
	}
	m := addr.Mapping{VNI: addr.VNI(n.state.Vni), MAC: addr.MAC(e.Mac), VTEP: f.reach(node), Permit: permitOf(e)}
	for _, s := range e.Ips {
		if ip, err := netip.ParseAddr(s); err == nil {
			m.IPs = append(m.IPs, ip)
		}
	}
	return m, m.VTEP.IsValid()
}

func subnets(n *statev1.Network) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range n.Subnets {
		if p, err := netip.ParsePrefix(s); err == nil {
			out = append(out, p)
		}
	}
	return out
}

func gateways(n *statev1.Network) []netip.Addr {
	var out []netip.Addr
	for _, s := range n.Gateways {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, a)
		}
	}
	return out
}

// union returns the sorted union of two sorted lists.
func union(a, b []netip.Addr) []netip.Addr {
	out := append(slices.Clone(a), b...)
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

func same(a, b addr.Mapping) bool {
	return a.VNI == b.VNI && a.MAC == b.MAC && a.VTEP == b.VTEP && slices.Equal(a.IPs, b.IPs) && a.Permit.Equal(b.Permit)
}

// CatchUp waits until everything that this node's copy of the state has at the time of the call has reached the VTEP.
func (f *Follower) CatchUp(ctx context.Context) error {
	index := f.cp.Tables().Index()
	behind := func() bool { return f.index < min(index, f.cp.Tables().Index()) } // the copy may go back, or become empty when the node leaves
	stop := context.AfterFunc(ctx, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.caught.Broadcast()
	})
	defer stop()
	f.mu.Lock()
	defer f.mu.Unlock()
	for behind() {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("wait for the VTEP to follow the cluster: %w", err)
		}
		f.caught.Wait()
	}
	return nil
}
