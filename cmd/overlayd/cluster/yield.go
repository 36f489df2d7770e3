package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Hosts keep addresses for themselves: in stock, and as their ports. Somebody who states an address for a container takes precedence.
// Only the host itself can say that it has not given the address to a container, so it is asked to give it back.

const (
	// yieldAttempts is how often addresses are asked for that hosts have taken again meanwhile.
	yieldAttempts = 3
	// maxWanted is how many prefixes a host leaves to others at a time.
	maxWanted = 1024
)

// claimed are addresses on a network that somebody has asked for.
type claimed struct {
	network string
	prefix  netip.Prefix
}

// propose has a command applied that may state addresses for a container on a network. Hosts that keep any of them for themselves give
// them back.
func (f *Follower) propose(ctx context.Context, network string, c *statev1.Command) (*statev1.Result, error) {
	res, err := f.proposeYielding(ctx, network, c)
	return res, f.callNodes(err)
}

func (f *Follower) proposeYielding(ctx context.Context, network string, c *statev1.Command) (*statev1.Result, error) {
	prefixes := stated(c)
	for attempt := 1; ; attempt++ {
		res, err := f.cp.Propose(ctx, proto.CloneOf(c)) // a command is applied once
		r, refused := errors.AsType[controlplane.Refusal](err)
		if refused && r.Kind == statev1.Error_KIND_EXHAUSTED && r.Field == "add_endpoint.ips" {
			if attempt == 1 && reclaim(ctx, f, network) {
				continue
			}
			r.Message += heldByHosts(f.cp.Tables(), network)
			return nil, r
		}
		if !refused || r.Kind != statev1.Error_KIND_EXISTS || attempt > yieldAttempts {
			return res, err
		}
		holders := f.holders(network, prefixes)
		if len(holders) == 0 {
			return res, err
		}
		for node, a := range holders {
			if bad := f.askFor(ctx, node, a, network, prefixes); bad != "" {
				r.Message = bad
				return nil, r
			}
		}
	}
}

// reclaim asks hosts for the addresses that they can do without on a full network: their stock, and their ports if the
// network is internal. It reports whether a host gave any back.
func reclaim(ctx context.Context, f *Follower, network string) (got bool) {
	t := f.cp.Tables()
	wayOut := t.Network(network).GetWayOut()
	byNode := map[string][]netip.Prefix{}
	for _, e := range t.Endpoints(network, "") {
		if a, err := netip.ParseAddr(e.Ips[0]); err == nil && (e.Spare || e.Host && !wayOut) {
			byNode[e.Node] = append(byNode[e.Node], netip.PrefixFrom(a, a.BitLen()))
		}
	}
	self, _ := f.cp.Self()
	alive := f.cp.Alive()
	for node, prefixes := range byNode {
		if node == self || alive[node] {
			got = f.askFor(ctx, node, prefixes[0].Addr(), network, prefixes) == "" || got
		}
	}
	return got
}

// heldByHosts ends the error about a full network: it says how to get the addresses of the hosts' ports, if there are any.
func heldByHosts(t *state.Replica, network string) string {
	n, ports := t.Network(network), 0
	for _, e := range t.Endpoints(network, "") {
		if e.Host {
			ports++
		}
	}
	if ports == 0 || !n.GetWayOut() {
		return ""
	}
	return fmt.Sprintf("; hosts have %d of the addresses, for egress: `overlayctl network update %s --internal` frees them", ports, n.Name)
}

// stated returns the addresses that a command gives or permits to a container.
func stated(c *statev1.Command) (out []netip.Prefix) {
	for _, s := range c.GetAddEndpoint().GetIps() {
		if a, err := netip.ParseAddr(s); err == nil {
			out = append(out, netip.PrefixFrom(a, a.BitLen()))
		}
	}
	for _, s := range append(slices.Clone(c.GetAddEndpoint().GetAllowAddresses()), c.GetUpdateEndpoint().GetAllowAddresses().GetPrefixes()...) {
		if p, err := netip.ParsePrefix(s); err == nil {
			out = append(out, p)
		}
	}
	return out
}

// within returns the first address of an endpoint that is in one of the prefixes.
func within(e *statev1.Endpoint, prefixes []netip.Prefix) (netip.Addr, bool) {
	for _, s := range e.Ips {
		if a, err := netip.ParseAddr(s); err == nil && slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// holders returns the nodes that keep addresses in some prefixes for themselves, each with one of these.
func (f *Follower) holders(network string, prefixes []netip.Prefix) map[string]netip.Addr {
	out := map[string]netip.Addr{}
	if len(prefixes) == 0 {
		return out
	}
	for _, e := range f.cp.Tables().Endpoints(network, "") {
		if a, in := within(e, prefixes); in && idle(e) {
			out[e.Node] = a
		}
	}
	return out
}

// askFor asks a node for all that it keeps for itself in some prefixes. It returns for people why it did not get that, or "".
func (f *Follower) askFor(ctx context.Context, node string, a netip.Addr, network string, prefixes []netip.Prefix) string {
	var err error
	n := f.cp.Tables().Node(node)
	switch self, _ := f.cp.Self(); {
	case n == nil:
		return "" // it was removed, and what it had with it
	case node == self:
		err = f.yield(ctx, network, prefixes)
	default:
		err = f.cp.Yield(ctx, n, network, prefixes)
	}
	if r, refused := errors.AsType[controlplane.Refusal](err); refused {
		return r.Message
	}
	if err != nil {
		f.log.Info("a node did not give back an address that a container is to have", "peer", n.Name, "address", a, "error", err)
		return fmt.Sprintf("node %s keeps %v for itself and does not give it back: start overlayd there, or choose another address; if the node is lost for good, remove it by `overlayctl node rm %s`", n.Name, a, n.Name)
	}
	return ""
}

// yield gives back what this host keeps for itself on a network in some prefixes, and leaves these to others for as long as a lease
// lasts.
func (f *Follower) yield(ctx context.Context, network string, prefixes []netip.Prefix) error {
	self, _ := f.cp.Self()
	n := f.cp.Tables().Network(network)
	if n == nil {
		return nil
	}
	var back []*statev1.Endpoint
	port := ""
	f.mu.Lock()
	for _, p := range prefixes {
		if len(f.stock.wanted) < maxWanted {
			f.stock.wanted[claimed{network, p}] = time.Now().Add(leaseTime)
		}
	}
	for _, e := range f.cp.Tables().Endpoints(network, self) {
		a, in := within(e, prefixes)
		switch {
		case !in || !idle(e):
		case e.Host:
			port = e.Id
		case f.stock.leaving[e.Id] == nil && !f.vacant(e):
			f.mu.Unlock()
			return controlplane.Refusal{Kind: statev1.Error_KIND_EXISTS, Message: fmt.Sprintf("%v belongs to a container that node %s has just started: choose another address, or none to have one allocated", a, f.cp.Tables().Node(self).GetName())}
		default:
			back = append(back, e)
		}
	}
	err := f.retire(back)
	f.mu.Unlock()
	if err != nil {
		return err
	}
	for _, e := range back {
		if err := f.Remove(ctx, e.Id); err != nil {
			return err
		}
	}
	if port == "" {
		return nil
	}
	if err := f.Remove(ctx, port); err != nil {
		return err
	}
	err = f.LeasePort(ctx, n) // by another address
	if r, refused := errors.AsType[controlplane.Refusal](err); refused && r.Kind == statev1.Error_KIND_EXHAUSTED {
		return nil // the address is given back; leasePorts reports the missing port
	}
	return err
}

// retire notes on disk that no container gets some endpoints of the stock any more. Only then the managers may be asked to remove them:
// this host may start again with an older copy of the state, and without a leader. f.mu is held.
func (f *Follower) retire(spares []*statev1.Endpoint) error {
	for _, e := range spares {
		if a := f.attached[e.Id]; a != nil { // its container has ended
			a.Removing, a.dismissed = true, true
		} else {
			f.stock.leaving[e.Id] = &attachment{ID: e.Id, Network: e.Network, Index: e.Index, Removing: true, Retired: true}
		}
	}
	if len(spares) == 0 {
		return nil
	}
	if err := f.save(); err != nil {
		return err
	}
	if f.unsaved != "" {
		return errors.New(f.unsaved)
	}
	return nil
}

// others returns the prefixes of a network that this host leaves to others for now.
func (f *Follower) others(network string) (out []netip.Prefix) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.stock.wanted, func(_ claimed, until time.Time) bool { return time.Now().After(until) })
	for w := range f.stock.wanted {
		if w.network == network {
			out = append(out, w.prefix)
		}
	}
	return out
}
