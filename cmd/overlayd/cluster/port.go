package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
)

// On a network with a way out, a host that has containers there has its own port: an endpoint like any other for the
// managers. The default route of the containers leads to it, or to a configured gateway, for which the host routes. The
// host leases the port before its first container comes, or when the network gets a way out.

// portRest is how long a host keeps its port on a network after its last container there has gone, so that a
// container which is made again finds the same address.
const portRest = time.Minute

// Outside is what a VTEP does between networks and the rest of the world. *vtep.VTEP is one.
type Outside interface {
	Publish(network, id string, ports []vtep.Published) error
	Obstacles() []string
}

// hostPort is this host's own port on a network, as the VTEP has it.
type hostPort struct {
	id        string // of the endpoint; "" = there is none
	metadata  bool
	addresses []netip.Addr
}

// settlePort makes the VTEP add or remove this host's port on a network. If that fails, containers are attached
// anyway.
func (f *Follower) settlePort(id string, n *network) error {
	self, _ := f.cp.Self()
	e := n.ports[self]
	if !n.state.WayOut {
		e = nil
	}
	if n.port.id != "" && (e == nil || e.Id != n.port.id) {
		if err := f.vtep.Detach(n.vtepName, n.port.id); err != nil {
			return err
		}
		n.port = hostPort{}
		f.attachAgain(id)
	}
	switch {
	case e == nil && n.state.WayOut:
		if n.noPort == nil {
			f.hurry() // requests a port
		}
		return n.noPort
	case e == nil || n.port.id == e.Id && n.port.metadata == n.state.Metadata:
		return nil
	}
	spec := vtep.Attachment{ID: e.Id, Name: "this host", MAC: addr.MAC(e.Mac), Router: true, Metadata: n.state.Metadata}
	var err error
	if spec.Addresses, err = prefixes(n.state, e); err != nil {
		return err
	}
	if _, err := f.vtep.Attach(n.vtepName, spec); err != nil {
		return fmt.Errorf("containers of this host have no way out: %w", err)
	}
	if n.port.id == "" {
		f.attachAgain(id)
	}
	n.port = hostPort{id: e.Id, metadata: n.state.Metadata}
	for _, p := range spec.Addresses {
		n.port.addresses = append(n.port.addresses, p.Addr())
	}
	return nil
}

// attachAgain attaches the containers of a network again, because their default route has changed.
func (f *Follower) attachAgain(network string) {
	for _, a := range f.attached {
		if a.Network == network {
			a.there = false
		}
	}
}

// prefixes returns the addresses of an endpoint with the lengths of its network's subnets.
func prefixes(n *statev1.Network, e *statev1.Endpoint) (out []netip.Prefix, err error) {
	for _, s := range n.Subnets {
		subnet, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("the subnet %q of network %s: %w", s, n.Name, err)
		}
		for _, t := range e.Ips {
			if ip, err := netip.ParseAddr(t); err == nil && subnet.Contains(ip) {
				out = append(out, netip.PrefixFrom(ip, subnet.Bits()))
			}
		}
	}
	return out, nil
}

// routers returns the gateways of the default routes of this host's containers on a network. For each address family
// that is the configured gateway, or else the host's port.
func (n *network) routers() []netip.Addr {
	out := slices.DeleteFunc(gateways(n.state), func(a netip.Addr) bool { return !a.IsValid() })
	for _, a := range n.port.addresses {
		if !slices.ContainsFunc(out, func(g netip.Addr) bool { return g.Is4() == a.Is4() }) {
			out = append(out, a)
		}
	}
	return out
}

// LeasePort requests this host's port on a network, if that has a way out and the host has no port yet.
func (f *Follower) LeasePort(ctx context.Context, n *statev1.Network) error {
	self, _ := f.cp.Self()
	if !n.WayOut || slices.ContainsFunc(f.cp.Tables().Endpoints(n.Id, self), func(e *statev1.Endpoint) bool { return e.Host }) {
		return nil
	}
	mac := macFor(n.Id, "host "+self)
	for attempt := range portAttempts {
		add := &statev1.AddEndpoint{Network: n.Id, Node: self, Host: true, Mac: mac[:]}
		if attempt < portAttempts-1 { // at the last attempt the managers choose
			add.Ips = f.highAddress(n, self, portQuarter)
		}
		// The managers might choose an address that this host has just given back.
		if len(add.Ips) == 0 && ipv4(n).IsValid() && len(f.others(n.Id)) > 0 {
			for quarter := uint32(portQuarter); quarter > 0 && len(add.Ips) == 0; quarter-- {
				add.Ips = f.highAddress(n, self, quarter)
			}
			if len(add.Ips) == 0 {
				return controlplane.Refusal{Kind: statev1.Error_KIND_EXHAUSTED, Message: fmt.Sprintf(
					"containers have all addresses of %v: remove one, or do without egress by `overlayctl network update %s --internal`", ipv4(n), n.Name)}
			}
		}
		_, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: add}})
		switch r, refused := errors.AsType[controlplane.Refusal](err); {
		case refused && r.Kind == statev1.Error_KIND_EXISTS && strings.HasPrefix(r.Field, "add_endpoint.ips"):
			continue // another host was faster
		case refused && r.Kind == statev1.Error_KIND_EXISTS:
			return nil // another request was faster
		}
		return err
	}
	return nil
}

const portAttempts = 5

// Hosts choose their own addresses from these quarters of an IPv4 subnet. People who choose addresses for containers
// start with the first ones.
const (
	stockQuarter = 3
	portQuarter  = 4
)

// highAddress returns an IPv4 address for a host on a network, if the network has any. For each host it is always the
// same one in a quarter of the subnet, or the next free one.
func (f *Follower) highAddress(n *statev1.Network, self string, quarter uint32) []string {
	subnet := ipv4(n)
	if !subnet.IsValid() {
		return nil
	}
	taken := map[string]bool{}
	allowed := f.others(n.Id) // to containers
	for _, e := range f.cp.Tables().Endpoints(n.Id, "") {
		allowed = append(allowed, permitOf(e).Addresses...)
		for _, ip := range e.Ips {
			taken[ip] = true
		}
	}
	for _, g := range n.Gateways {
		taken[g] = true
	}
	first, size := subnet.Addr().As4(), uint32(1)<<(32-subnet.Bits())/4
	last := binary.BigEndian.Uint32(first[:]) + quarter*size - 2 // the last address of all is for broadcast
	sum := sha256.Sum256([]byte(self))
	start := binary.BigEndian.Uint32(sum[:]) % max(1, size)
	for i := range size {
		ip := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, last-(start+i)%size)))
		if ip.Compare(subnet.Addr()) > 0 && !taken[ip.String()] && !slices.ContainsFunc(allowed, func(p netip.Prefix) bool { return p.Contains(ip) }) {
			return []string{ip.String()}
		}
	}
	return nil
}

// leasePorts requests the missing ports of this host, and gives back those that it no longer needs.
func (f *Follower) leasePorts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, tidyTime)
	defer cancel()
	self, _ := f.cp.Self()
	var missing []*statev1.Network
	idle := map[string]string{} // networks by the ID of the endpoint
	f.mu.Lock()
	attached := f.attachedNetworks()
	for id, n := range f.networks {
		if n.state == nil || self == "" {
			continue
		}
		port, needed := n.ports[self], n.state.WayOut && attached[id]
		switch {
		case needed || port == nil:
			n.resting = time.Time{}
		case n.resting.IsZero():
			n.resting = time.Now()
		}
		switch {
		case needed && port == nil:
			missing = append(missing, n.state)
		case port != nil && !needed && (!n.state.WayOut || time.Since(n.resting) > portRest):
			idle[port.Id] = id
		}
	}
	f.mu.Unlock()
	for _, n := range missing {
		err := f.LeasePort(ctx, n)
		f.mu.Lock()
		if at := f.networks[n.Id]; at != nil {
			if at.noPort = nil; err != nil {
				at.noPort = fmt.Errorf("containers of this host have no way out, since the host got no address on the network: %w", err)
				f.settle(n.Id)
			}
		}
		f.mu.Unlock()
	}
	for e, network := range idle {
		_, err := f.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: e}}})
		if err != nil {
			f.log.Debug("cannot give back the port of this host yet", "network", network, "error", err)
		}
	}
}

// Publish replaces the published ports of an endpoint of this host. On an error they stay the same.
func (f *Follower) Publish(id string, ports []vtep.Published) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	v, able := f.vtep.(Outside)
	if a == nil || !able || !a.there {
		return api.Errorf(api.Refused, "endpoint", "it is not attached on this host")
	}
	n := f.networks[a.Network]
	if err := v.Publish(n.vtepName, a.key(), ports); err != nil {
		return err
	}
	before := a.Published
	a.Published = ports
	if err := f.save(); err != nil {
		a.Published = before
		return errors.Join(err, v.Publish(n.vtepName, a.key(), before))
	}
	return nil
}

// Published returns the published ports of an endpoint of this host.
func (f *Follower) Published(id string) (ports []vtep.Published, here bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if a := f.attached[id]; a != nil {
		return slices.Clone(a.Published), true
	}
	return nil, false
}
