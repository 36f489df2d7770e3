package announce

import (
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
)

// Replica is a snapshot of what the managers have registered.
type Replica interface {
	HasNode(id string) bool
	// Endpoint returns nil for an unknown ID.
	Endpoint(id string) *statev1.Endpoint
	// Network returns a network with its endpoints by ID, or nil.
	Network(id string) (*statev1.Network, map[string]*statev1.Endpoint)
}

// Patch is what the accepted announcements change in a replica. Both maps are by the ID of the endpoint.
type Patch struct {
	Hidden map[string]*statev1.Endpoint // registered, but ended or replaced
	Added  map[string]*statev1.Endpoint
}

// Covers reports whether hosts announce their containers on a network.
func Covers(n *statev1.Network) bool { return n.GetDocker() != nil || n.GetIngress() }

// Merge returns the patch for the announcements of some nodes, given by their IDs.
//
// A node gets only what the managers would grant it: it can end or replace its own endpoints, and take free addresses. If two nodes
// announce one address, the endpoint that was accepted before keeps it.
func Merge(r Replica, announced map[string]*statev1.Batch, before Patch) Patch {
	if len(announced) == 0 {
		return Patch{}
	}
	p := Patch{Hidden: map[string]*statev1.Endpoint{}, Added: map[string]*statev1.Endpoint{}}
	var accepted, fresh []*statev1.Endpoint
	for _, node := range slices.Sorted(maps.Keys(announced)) {
		if !r.HasNode(node) {
			continue
		}
		for _, d := range announced[node].Deltas {
			if ended := r.Endpoint(d.GetRemovedEndpoint()); mayEnd(r, node, ended) {
				p.Hidden[ended.Id] = ended
			}
			n, _ := r.Network(d.GetEndpoint().GetNetwork())
			switch e := parse(n, node, d.GetEndpoint()); {
			case e == nil:
			case sameAddresses(e, before.Added[e.Id]):
				accepted = append(accepted, e)
			default:
				fresh = append(fresh, e)
			}
		}
	}

	networks := map[string]*holders{}
	for _, e := range slices.Concat(accepted, fresh) { // the first endpoint that asks for an address gets it
		if networks[e.Network] == nil {
			networks[e.Network] = p.holders(r, e.Network)
		}
		p.admit(r, networks[e.Network], e)
	}
	return p
}

// mayEnd reports whether a node may announce the end of a registered endpoint, which must belong to one of its own containers.
// e may be nil.
func mayEnd(r Replica, node string, e *statev1.Endpoint) bool {
	n, _ := r.Network(e.GetNetwork())
	return Covers(n) && e.Node == node && !e.Host
}

// admit adds an announced endpoint to the patch and to h, unless its ID or one of its addresses is taken.
func (p Patch) admit(r Replica, h *holders, e *statev1.Endpoint) {
	if p.Added[e.Id] != nil {
		return // the ID was announced twice
	}
	if registered := r.Endpoint(e.Id); registered != nil && !sameAddresses(e, registered) {
		return // the ID belongs to another endpoint
	}
	if holder := h.of(e); holder != nil {
		// An endpoint replaces only its registered predecessor on the same node, or its own registration that is under way.
		onlyAnnounced := p.Added[holder.Id] == holder
		if !sameAddresses(e, holder) || holder.Host || onlyAnnounced {
			return
		}
		p.Hidden[holder.Id] = holder
	}
	p.Added[e.Id] = e
	h.add(e)
}

// Holder returns the endpoint that has an address of e in the patched replica, or nil.
func (p Patch) Holder(r Replica, e *statev1.Endpoint) *statev1.Endpoint {
	return p.holders(r, e.Network).of(e)
}

// Free returns an IPv4 address that nobody has in the patched replica, or nothing. It is random, because other hosts choose too.
func (p Patch) Free(r Replica, n *statev1.Network) []string {
	h, subnet := p.holders(r, n.Id), convert.IPv4Subnet(n)
	first, hosts := binary.BigEndian.Uint32(subnet.Addr().AsSlice())+1, uint32(1)<<(32-subnet.Bits())-2
	start := rand.N(hosts)
	for i := range hosts {
		ip, _ := netip.AddrFromSlice(binary.BigEndian.AppendUint32(nil, first+(start+i)%hosts))
		if e := (&statev1.Endpoint{Ips: []string{ip.String()}}); h.of(e) == nil {
			return e.Ips
		}
	}
	return nil
}

// Apply returns the endpoints of a network after the patch. It does not modify registered.
func (p Patch) Apply(network string, registered map[string]*statev1.Endpoint) map[string]*statev1.Endpoint {
	out := make(map[string]*statev1.Endpoint, len(registered))
	for id, e := range registered {
		if p.Hidden[id] == nil {
			out[id] = e
		}
	}
	for id, e := range p.Added {
		if e.Network == network {
			out[id] = e
		}
	}
	return out
}

// sameAddresses reports whether two endpoints have the same node, network and addresses. b may be nil.
func sameAddresses(a, b *statev1.Endpoint) bool {
	if b == nil {
		return false
	}
	return a.Node == b.Node && a.Network == b.Network && slices.Equal(a.Mac, b.Mac) && slices.Equal(a.Ips, b.Ips)
}

// Valid reports whether a container could have the addresses of e on a network.
func Valid(n *statev1.Network, e *statev1.Endpoint) bool {
	ips := convert.Addrs(e.Ips)
	if len(e.Mac) != len(addr.MAC{}) || addr.MAC(e.Mac).IsZero() || addr.MAC(e.Mac).IsMulticast() || len(e.Ips) != len(n.Subnets) {
		return false
	}
	for _, s := range convert.Prefixes(n.Subnets) {
		i := slices.IndexFunc(ips, s.Contains)
		if i < 0 {
			return false
		}
		ip := ips[i]
		broadcast := ip.Is4() && !s.Contains(ip.Next())
		if ip == s.Addr() || broadcast || slices.Contains(n.Gateways, ip.String()) {
			return false
		}
	}
	return true
}

// parse returns the part of an endpoint that a node may announce, or nil if it is invalid.
func parse(n *statev1.Network, node string, e *statev1.Endpoint) *statev1.Endpoint {
	if !Covers(n) || e.Id == "" || !Valid(n, e) ||
		slices.ContainsFunc(slices.Concat(e.Aliases, e.Container.GetServices()), func(s string) bool { return !state.IsAlias(s) }) {
		return nil
	}
	ips := slices.SortedFunc(slices.Values(convert.Addrs(e.Ips)), netip.Addr.Compare)
	return &statev1.Endpoint{
		Id:        e.Id,
		Network:   n.Id,
		Node:      node,
		Mac:       e.Mac,
		Ips:       convert.Texts(ips),
		Aliases:   e.Aliases,
		Container: e.Container,
	}
}

// holders finds the endpoint that has an address on one network.
type holders struct {
	byAddress map[string]*statev1.Endpoint // by the text of an IP or MAC address
	allowed   []*statev1.Endpoint          // the endpoints that have AllowAddresses
}

func (p Patch) holders(r Replica, network string) *holders {
	h := &holders{byAddress: map[string]*statev1.Endpoint{}}
	_, registered := r.Network(network)
	for _, e := range p.Apply(network, registered) {
		h.add(e)
	}
	return h
}

func addressesOf(e *statev1.Endpoint) []string {
	return slices.Concat(e.Ips, convert.MACTexts(e.AllowMacs), []string{convert.MACText(e.Mac)})
}

func (h *holders) add(e *statev1.Endpoint) {
	for _, a := range addressesOf(e) {
		h.byAddress[a] = e
	}
	if len(e.AllowAddresses) > 0 {
		h.allowed = append(h.allowed, e)
	}
}

func (h *holders) of(e *statev1.Endpoint) *statev1.Endpoint {
	for _, a := range addressesOf(e) {
		if other := h.byAddress[a]; other != nil {
			return other
		}
	}
	for _, other := range h.allowed {
		for _, ip := range convert.Addrs(e.Ips) {
			if convert.Contains(convert.Prefixes(other.AllowAddresses), ip) {
				return other
			}
		}
	}
	return nil
}
