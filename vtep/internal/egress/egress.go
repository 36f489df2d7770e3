package egress

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

// Endpoint is a container's interface, or the host's gateway interface, on one network. The Egress keeps its slices.
type Endpoint struct {
	ID        string
	Name      string // for messages
	Network   string // for messages
	Addresses []netip.Prefix
	Aside     []netip.Addr // see ruleset.Network.Aside
	Ports     []Port
	PortsHeld bool // the container runtime reserves the ports

	Device   string // of a gateway interface; "" for a container
	Metadata bool   // see ruleset.Network.Metadata
	HostOnly bool   // see ruleset.Network.HostOnly
}

func (p *Endpoint) equal(o *Endpoint) bool {
	return p.Name == o.Name &&
		p.PortsHeld == o.PortsHeld &&
		p.Device == o.Device &&
		p.Metadata == o.Metadata &&
		p.HostOnly == o.HostOnly &&
		slices.Equal(p.Addresses, o.Addresses) &&
		slices.Equal(p.Aside, o.Aside) &&
		slices.Equal(p.Ports, o.Ports)
}

type endpoint struct {
	Endpoint
	published []Port // those of Ports that were free
	missing   error  // why the others are not published
}

type network struct {
	endpoints map[string]*endpoint
	rules     *ruleset.Network // nil: an endpoint has changed
}

// Egress holds the desired NAT state and reserved ports of a host.
type Egress struct {
	rules  *ruleset.Applier
	log    *slog.Logger
	health *health.Tracker

	dirty atomic.Bool // the desired state has changed since it was written
	table table

	mu       sync.Mutex // taken after table.mu
	networks map[addr.VNI]*network
	ports    ports
}

// New returns an Egress without networks.
func New(rules *ruleset.Applier, store *fdstore.Store, log *slog.Logger, h *health.Tracker) *Egress {
	e := &Egress{rules: rules, log: log, health: h, networks: map[addr.VNI]*network{}}
	e.ports = ports{store: store, claims: map[portKey][]claim{}, bound: map[portKey][]boundPort{}}
	e.dirty.Store(true) // an earlier process may have left rules
	return e
}

// Set adds or updates an endpoint and reserves its ports. The rules follow with Write.
//
// A changed port list of a known endpoint is accepted as a whole or not at all, and the error is then a *PortError. A new
// endpoint, or any with partial set, gets the ports that are free, and each later call tries the others again. undo
// restores the former ports. It is nil if the list has not changed.
func (e *Egress) Set(vni addr.VNI, want Endpoint, partial bool) (undo func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := e.networks[vni]
	if n == nil {
		n = &network{endpoints: map[string]*endpoint{}}
		e.networks[vni] = n
	}
	old, known := n.endpoints[want.ID]
	if !known {
		old = new(endpoint)
	} else if old.missing == nil && old.equal(&want) {
		return nil, nil
	}
	next, changed := &endpoint{Endpoint: want}, known && !slices.Equal(old.Ports, want.Ports)
	next.Ports = slices.Clone(want.Ports)
	e.ports.unclaim(old)
	if changed && !partial {
		if len(want.Ports) > 0 && n.gateway() == nil {
			err = &PortError{-1, errors.New("cannot publish ports without a gateway interface: " +
				"if the network is internal, set --internal=false")}
		} else {
			err = e.ports.claimAll(next)
		}
		if err != nil {
			next.Ports, changed = old.Ports, false
			e.ports.claimFree(next)
		}
	} else {
		e.ports.claimFree(next)
		err = next.missing
	}
	e.release(slices.Concat(old.Ports, want.Ports))
	n.endpoints[want.ID] = next
	if !known || !old.equal(&next.Endpoint) || !slices.Equal(old.published, next.published) {
		e.changed(n)
	}
	if changed {
		before := next.Endpoint
		before.Ports = old.Ports
		undo = func() { _, _ = e.Set(vni, before, true) } // Published reports any port that was taken meanwhile
	}
	return undo, err
}

// SetAside updates Endpoint.Aside of a known endpoint.
func (e *Egress) SetAside(vni addr.VNI, id string, aside []netip.Addr) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if p := e.find(vni, id); p != nil && !slices.Equal(p.Aside, aside) {
		p.Aside = aside
		e.changed(e.networks[vni])
	}
}

// Retain removes the endpoints of a network that keep rejects, with their reservations. The rules follow with Write.
func (e *Egress) Retain(vni addr.VNI, keep func(id string) bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := e.networks[vni]
	if n == nil {
		return
	}
	for id, p := range n.endpoints {
		if !keep(id) {
			delete(n.endpoints, id)
			e.ports.unclaim(p)
			e.release(p.Ports)
			e.changed(n)
		}
	}
	if len(n.endpoints) == 0 {
		delete(e.networks, vni)
	}
}

// Published returns an endpoint's published ports, and why any others are not published.
func (e *Egress) Published(vni addr.VNI, id string) (ports []Port, missing error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if p := e.find(vni, id); p != nil {
		return slices.Clone(p.published), p.missing
	}
	return nil, nil
}

func (e *Egress) find(vni addr.VNI, id string) *endpoint {
	if n := e.networks[vni]; n != nil {
		return n.endpoints[id]
	}
	return nil
}

func (e *Egress) changed(n *network) {
	n.rules = nil
	e.dirty.Store(true)
}

func (e *Egress) release(ports []Port) {
	if err := e.ports.release(ports); err != nil {
		e.log.Debug("cannot reserve a published port; another program may take it", "error", err)
	}
}

// desired returns the networks that have a gateway interface, sorted, so that a restart finds the same table.
func (e *Egress) desired() (all []ruleset.Network) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, n := range e.networks {
		if n.rules == nil {
			n.rules = n.describe()
		}
		if n.rules.Device != "" {
			all = append(all, *n.rules)
		}
	}
	slices.SortFunc(all, func(a, b ruleset.Network) int { return cmp.Compare(a.Device, b.Device) })
	return all
}

func (n *network) gateway() *endpoint {
	for _, p := range n.endpoints {
		if p.Device != "" {
			return p
		}
	}
	return nil
}

// describe returns the input of package ruleset, which makes a DNAT rule of each ruleset.Published.
func (n *network) describe() *ruleset.Network {
	out := new(ruleset.Network)
	for _, p := range n.endpoints {
		own := make([]netip.Addr, len(p.Addresses))
		for i, a := range p.Addresses {
			own[i] = a.Addr()
		}
		if p.Device != "" {
			out.Device, out.Host, out.Metadata, out.HostOnly = p.Device, own, p.Metadata, p.HostOnly
			for _, a := range p.Addresses {
				out.Subnets = append(out.Subnets, a.Masked())
			}
			continue
		}
		out.Containers, out.Aside = append(out.Containers, own...), append(out.Aside, p.Aside...)
		for _, q := range p.published {
			out.Published = append(out.Published, ruleset.Published{
				UDP: q.UDP, SCTP: q.SCTP, Address: q.Address, Port: q.Port, To: own, ToPort: q.ToPort,
			})
		}
	}
	if out.HostOnly { // its rules do not depend on the containers, so starting one costs no transaction
		out.Containers, out.Aside, out.Published = nil, nil, nil
	}
	slices.SortFunc(out.Containers, netip.Addr.Compare)
	slices.SortFunc(out.Aside, netip.Addr.Compare)
	slices.SortFunc(out.Published, func(a, b ruleset.Published) int {
		return cmp.Or(
			cmp.Compare(a.Port, b.Port),
			a.Address.Compare(b.Address),
			slices.CompareFunc(a.To, b.To, netip.Addr.Compare),
			cmp.Compare(a.Protocol(), b.Protocol()),
		)
	})
	return out
}

// Close releases the reserved ports. The rules stay for the next process.
func (e *Egress) Close() error {
	e.table.close()
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.networks)
	return e.ports.close()
}
