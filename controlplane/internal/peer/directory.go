package peer

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	peerv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// A node has a preferred address and may have others, such as a private address and a floating IP. Only the caller can
// determine which of them work.
//
// A node may also have moved. If two hosts swap addresses, or all managers change theirs, no node can update the
// addresses in the state. This node therefore also tries the addresses at which peers have authenticated, and hints.

const (
	// warmUp is how long this node's gossip has to run before a node that it has not heard from counts as dead. Other
	// nodes do not report those that were dead before.
	warmUp = time.Minute
	// SampleSize is how many nodes are tried when no known manager answers.
	SampleSize = 3
)

// Self is the part of a membership that never changes.
type Self struct {
	ID, ClusterID           string
	Addresses               []netip.Addr // when the node joined
	BehindNAT               bool         // when the node joined
	Listen                  netip.Addr   // the only local address on which it listens; zero = all
	ControlPort, GossipPort uint16
	VXLANPort               uint16
	Version                 uint32 // the newest cluster version that it knows
}

// Manager is an address of a manager.
type Manager struct {
	ID      string `json:"id"`
	Address string `json:"address"` // host:port of its control port
}

// ManagersFromWire converts another node's list of managers, skipping incomplete entries.
func ManagersFromWire(in []*peerv1.Manager) []Manager {
	var out []Manager
	for _, m := range in {
		if m.GetId() != "" && m.GetAddress() != "" {
			out = append(out, Manager{ID: m.Id, Address: m.Address})
		}
	}
	return out
}

// ManagersToWire lists the managers among nodes, once for each of their addresses.
func ManagersToWire(nodes []*statev1.Node, addresses func(*statev1.Node) []string) []*peerv1.Manager {
	var out []*peerv1.Manager
	for _, n := range nodes {
		if IsManager(n) {
			for _, a := range addresses(n) {
				out = append(out, &peerv1.Manager{Id: n.Id, Address: a})
			}
		}
	}
	return out
}

// IsManager reports whether a node, which may be nil, is a manager.
func IsManager(n *statev1.Node) bool { return n.GetRole() == statev1.Role_ROLE_MANAGER }

// HostPorts returns the addresses that the state has for a node, with a port. The preferred one comes first. A node behind NAT has
// only its placeholder.
func HostPorts(n *statev1.Node, port uint32) []string {
	if n.GetBehindNat() {
		return []string{throughHubs(n, port)}
	}
	var out []string
	for _, a := range state.Addresses(n) {
		out = append(out, netip.AddrPortFrom(a, uint16(port)).String())
	}
	return out
}

// Preferred returns the first of some addresses, or "".
func Preferred(addresses []string) string {
	if len(addresses) == 0 {
		return ""
	}
	return addresses[0]
}

// Sample returns up to SampleSize random elements of list, which it reorders.
func Sample[T any](list []T) []T {
	return Rank(list, func(T) int { return 0 })[:min(len(list), SampleSize)]
}

// Rank sorts list by rank, the lowest first, and at random within a rank.
func Rank[T any](list []T, rank func(T) int) []T {
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	slices.SortStableFunc(list, func(a, b T) int { return rank(a) - rank(b) })
	return list
}

// Directory knows the nodes of the cluster. Set its exported fields before the first use.
type Directory struct {
	Self    Self
	Replica *state.Replica
	Store   func() *state.Store // returns the store of this node's Raft server, or nil
	Saved   func() []Manager    // the managers that this node has on disk
	HasHubs func() bool         // whether placeholder addresses can be reached; nil = never
	// Underlay returns an error if the routes to some addresses leave the allowed underlay. nil = none does.
	Underlay func([]netip.Addr) error

	gossip      atomic.Pointer[gossip.Gossip]
	gossipSince atomic.Pointer[time.Time]

	mu     sync.Mutex
	found  map[string]netip.AddrPort // where a node has last answered Greet, by ID; a router may change the port
	seen   map[string]netip.Addr     // addresses that the state does not have, by node ID
	hints  map[string]Hint           // replaced, never changed
	silent map[string]time.Time      // when a manager last failed to answer, by node ID
}

// Newest returns the newest state on this host. Even on a manager that may be the replica: after downtime it must sync
// the current list of managers before it accepts entries from the leader.
func (d *Directory) Newest() *state.Tables {
	if s := d.Store(); s != nil && s.Index() > d.Replica.Index() {
		return &s.Tables
	}
	return &d.Replica.Tables
}

// Others returns nodes without this one.
func (d *Directory) Others(nodes []*statev1.Node) []*statev1.Node {
	return slices.DeleteFunc(nodes, func(n *statev1.Node) bool { return n.Id == d.Self.ID })
}

// Workers returns the other workers.
func (d *Directory) Workers() []*statev1.Node {
	return slices.DeleteFunc(d.Others(d.Replica.Nodes()), IsManager)
}

// Addresses returns at least one address of this node. Until the replica has the node, it returns the addresses used to
// join.
func (d *Directory) Addresses() []netip.Addr {
	if out := state.Addresses(d.Replica.Node(d.Self.ID)); len(out) > 0 {
		return out
	}
	return d.Self.Addresses
}

// Gossip returns the running gossip, or nil.
func (d *Directory) Gossip() *gossip.Gossip { return d.gossip.Load() }

// SwapGossip replaces the running gossip and returns the old one. Both may be nil.
func (d *Directory) SwapGossip(g *gossip.Gossip) *gossip.Gossip {
	d.gossipSince.Store(new(time.Now()))
	return d.gossip.Swap(g)
}

// Liveness maps node IDs to their gossip liveness. A missing entry means unknown.
type Liveness map[string]bool

// Dead reports whether a node is known to be down.
func (l Liveness) Dead(id string) bool {
	alive, known := l[id]
	return known && !alive
}

// Alive returns the gossip's view. Nodes that it does not know are missing during warmUp, and dead afterwards.
func (d *Directory) Alive() Liveness {
	out, g := make(Liveness, d.Replica.NodeCount()), d.Gossip()
	if g == nil {
		return out
	}
	if time.Since(*d.gossipSince.Load()) > warmUp {
		for id := range d.Newest().NodeNames() {
			out[id] = false
		}
	}
	g.States(func(id string, state gossip.Kind) {
		out[id] = state == gossip.Alive || state == gossip.Suspect || id == d.Self.ID // it leaves while its gossip restarts
	})
	return out
}

// CalledFrom records the address, host:port, from which a node called.
func (d *Directory) CalledFrom(id, from string) {
	p, err := netip.ParseAddrPort(from)
	source := p.Addr().Unmap()
	if err != nil || source.IsLoopback() { // a loopback connection may have any source
		return
	}
	if behindNAT, _ := d.Replica.BehindNAT(id); !behindNAT && d.MayCall(id, source) {
		d.Seen(id, source)
	}
}

// MayCall reports whether this node may connect to the address from which another has called. A connection that began while a VPN was down
// arrives through that VPN with a public source, and the way back would leave the allowed underlay.
func (d *Directory) MayCall(id string, source netip.Addr) bool {
	if d.Underlay == nil || id == d.Self.ID || addr.IsPlaceholder(source) || slices.Contains(state.Addresses(d.Replica.Node(id)), source) {
		return true
	}
	d.mu.Lock()
	checked := d.seen[id] == source
	d.mu.Unlock()
	return checked || d.Underlay([]netip.Addr{source}) == nil
}

// Seen records an address at which a node was seen.
func (d *Directory) Seen(id string, a netip.Addr) {
	a = a.Unmap()
	behindNAT, _ := d.Replica.BehindNAT(id)
	if a.Zone() != "" || id == d.Self.ID || behindNAT || addr.IsPlaceholder(a) {
		return
	}
	known := slices.Contains(state.Addresses(d.Replica.Node(id)), a)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.seen == nil {
		d.seen = map[string]netip.Addr{}
	}
	d.seen[id] = a
	if known {
		delete(d.seen, id)
	}
}

// answeredAt records the address and the port at which a node has answered a call.
func (d *Directory) answeredAt(id string, at netip.AddrPort) {
	d.Seen(id, at.Addr())
	if behindNAT, _ := d.Replica.BehindNAT(id); behindNAT || at.Addr().Zone() != "" {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.found == nil {
		d.found = map[string]netip.AddrPort{}
	}
	d.found[id] = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
}

// Ports is HostPorts, followed by the address at which the node was seen last, and by its hint.
func (d *Directory) Ports(n *statev1.Node, port uint32) []string {
	out := HostPorts(n, port)
	if n.GetBehindNat() {
		return out
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, a := range []netip.Addr{d.seen[n.GetId()], d.hints[n.GetId()].Address} {
		if s := netip.AddrPortFrom(a, uint16(port)).String(); a.IsValid() && !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// Controls returns the addresses of a node's control port.
func (d *Directory) Controls(n *statev1.Node) []string {
	return d.ownLast(d.withFound(n.GetId(), d.Ports(n, n.GetControlPort())))
}

// withFound appends the place at which a node has last answered Greet.
func (d *Directory) withFound(id string, addresses []string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if at, has := d.found[id]; has && !slices.Contains(addresses, at.String()) {
		return append(addresses, at.String())
	}
	return addresses
}

// ownLast moves this node's own control port to the end. It stays, because the state may have a former address of this node.
func (d *Directory) ownLast(addresses []string) []string {
	out := d.withoutOwn(slices.Clone(addresses), d.Self.ControlPort)
	return append(out, slices.DeleteFunc(addresses, func(a string) bool { return slices.Contains(out, a) })...)
}

// Managers returns the other managers in random order, the silent and the dead ones last. Before there is a replica, it returns the
// saved ones. While none is known to be alive, it adds those of the hints.
func (d *Directory) Managers() []Manager {
	var out []Manager
	for _, n := range d.Others(d.Replica.Managers()) {
		if at := Preferred(d.Controls(n)); at != "" {
			out = append(out, Manager{ID: n.Id, Address: at})
		}
	}
	if len(out) == 0 {
		out = d.savedManagers()
	}
	alive := d.Alive()
	if !slices.ContainsFunc(out, func(m Manager) bool { return alive[m.ID] }) {
		out = append(out, d.hintedManagers(out)...)
	}
	return Rank(out, func(m Manager) int {
		if alive.Dead(m.ID) {
			return 2
		}
		if d.Silent(m.ID) {
			return 1
		}
		return 0
	})
}

// savedManagers returns the other managers that this node has saved, each once.
func (d *Directory) savedManagers() (out []Manager) {
	for _, m := range d.Saved() {
		// One address per manager is enough: AddressesOf finds the rest.
		if m.ID != d.Self.ID && !slices.ContainsFunc(out, func(o Manager) bool { return o.ID == m.ID }) {
			out = append(out, m)
		}
	}
	return out
}

// ManagerAddresses returns all addresses of Managers.
func (d *Directory) ManagerAddresses() []string {
	var out []string
	for _, m := range d.Managers() {
		out = append(out, d.AddressesOf(m)...)
	}
	return out
}

// AddressesOf returns all addresses of a manager's control port, the preferred one first. It finds the manager by its
// ID, or else by its address. For an unknown manager it returns just that address.
func (d *Directory) AddressesOf(m Manager) []string {
	tables := d.Newest()
	if n := tables.Node(m.ID); n != nil {
		if all := d.Controls(n); len(all) > 0 {
			return all
		}
	}
	for _, n := range tables.Nodes() {
		if all := d.Controls(n); slices.Contains(all, m.Address) {
			return all
		}
	}
	saved, id := d.Saved(), ""
	for _, s := range saved {
		if s.Address == m.Address {
			id = s.ID
		}
	}
	if id == "" {
		return []string{m.Address}
	}
	var out []string
	for _, s := range saved {
		if s.ID == id {
			out = append(out, s.Address)
		}
	}
	return d.ownLast(d.withFound(id, out))
}
