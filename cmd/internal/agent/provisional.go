package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/announce"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/ipam"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
)

// Provisional runs the containers whose addresses Docker has assigned while the managers have no leader. Their records start as
// lost, so the Registrar adds them later. Until then the hosts announce them to each other, and patch their views (ADR 0044).
//
// The Agent's lock guards its fields.
type Provisional struct {
	a        *Agent
	exchange *announce.Exchange
	offers   map[string]offer // by the ID of the endpoint
	active   bool             // this host's announcement is not empty
}

// offer is a provisional endpoint that is not attached yet.
type offer struct {
	*statev1.Endpoint
	until time.Time
}

func newProvisional(a *Agent) *Provisional {
	changed := func(ctx context.Context) {
		_ = a.CatchUp(ctx) // it fails only when ctx has ended
		_ = a.sync()       // the table reports a failure as a problem
	}
	return &Provisional{a: a, exchange: announce.New(a.cp, changed, a.log), offers: map[string]offer{}}
}

// Lease returns an endpoint for addresses that Docker has assigned, without asking the managers. It has endpoint.LeaseTime to be attached.
// On the ingress network, whose addresses no client sees, Lease chooses one.
func (p *Provisional) Lease(add *statev1.AddEndpoint) (*statev1.Endpoint, error) {
	p.a.mu.Lock()
	defer p.a.mu.Unlock()
	p.a.reconcile() // the patch must hide the containers that have ended
	v := &p.a.view
	n, _ := v.Network(add.Network)
	if n.GetIngress() && len(add.Ips) == 0 {
		add.Ips = v.patch.Free(v, n)
	}
	e := &statev1.Endpoint{Id: identity.NewID(), Network: add.Network, Node: v.self, Ips: add.Ips, Mac: ipam.MACOf(add)}
	if !announce.Covers(n) || !announce.Valid(n, e) {
		return nil, errors.New("the container has no usable address on this network, and the managers have no leader to assign one: " +
			"start the managers")
	}
	if node := v.nodes[v.self]; node.GetAvailability() == statev1.Availability_AVAILABILITY_DRAIN {
		return nil, fmt.Errorf("node %s is drained and takes no new endpoints: choose another node", node.Name)
	}
	if other := v.patch.Holder(v, e); other != nil {
		holder := "an endpoint on node " + v.nodes[other.Node].GetName()
		if other.Service != nil {
			holder = "service " + other.Service.Name
		}
		return nil, fmt.Errorf("%s has an address of this container (%s), and the managers have no leader to release it: "+
			"start the managers, or choose another address", holder, FirstOf(slices.Clone(e.Ips), 2))
	}
	if len(p.a.Table.On(n.Id)) == 0 { // after a crash, the record needs its network
		p.a.Health.Set(replicaCheck, "", p.a.cp.SaveReplica())
	}
	maps.DeleteFunc(p.offers, func(_ string, o offer) bool { return time.Now().After(o.until) })
	p.offers[e.Id] = offer{e, time.Now().Add(endpoint.LeaseTime)}
	return e, nil
}

// Endpoint returns an endpoint as this host has it: provisional, announced or registered. It returns nil for an unknown ID.
func (p *Provisional) Endpoint(id string) *statev1.Endpoint {
	if r := p.a.Table.Get(id); r != nil && r.Announced() {
		self, _ := p.a.cp.Self()
		return r.Endpoint(self)
	}
	if e := p.a.cp.Tables().Endpoint(id); e != nil {
		return e
	}
	p.a.mu.Lock()
	defer p.a.mu.Unlock()
	return p.offers[id].Endpoint
}

// Describe sets the names and the health of a container that the managers do not know yet. It reports false for any other.
func (p *Provisional) Describe(id string, aliases []string, c *statev1.Container) bool {
	if r := p.a.Table.Get(id); r == nil || !r.Announced() {
		return false
	}
	r := p.a.Table.Update(id, endpoint.NoEvent, func(r *endpoint.Record) {
		r.Workload = endpoint.Workload{
			Aliases:  aliases,
			Name:     c.GetName(),
			Task:     c.GetTask(),
			Services: c.GetServices(),
			Unready:  c.GetUnready(),
		}
	})
	_ = p.a.sync() // the table reports a failure as a problem
	return r != nil && r.Announced()
}

// Vacate ends the provisional endpoints with some addresses, which Docker has assigned to another container.
func (p *Provisional) Vacate(network string, ips []netip.Addr) (err error) {
	for _, r := range p.a.Table.On(network) {
		if r.Provisional && convert.Overlap(r.IPs, convert.Texts(ips)) {
			err = errors.Join(err, p.a.Withdraw(r.ID))
		}
	}
	return err
}

// cancel deletes an offer, and reports whether there was one.
func (p *Provisional) cancel(id string) bool {
	p.a.mu.Lock()
	defer p.a.mu.Unlock()
	_, offered := p.offers[id]
	delete(p.offers, id)
	return offered
}

// accepted reports whether no running container has the addresses of a provisional endpoint, as far as this host knows.
func (p *Provisional) accepted(id string) bool {
	p.a.mu.Lock()
	defer p.a.mu.Unlock()
	return p.a.view.patch.Added[id] != nil
}

// update announces this host's containers, patches the view, and passes the view's changes to the catalog. The lock is held.
func (p *Provisional) update() {
	v := &p.a.view
	own := announcement(v, p.a.Table.All(), p.active || p.a.IPAM.Unanswered())
	p.active = len(own.Deltas) > 0
	p.exchange.Set(own)
	old, next := v.patch, announce.Merge(v, p.exchange.All(v.self), v.patch)
	if changed := v.setPatch(next); changed || len(v.changes) > 0 {
		p.a.Catalog.Apply(slices.Concat(replace(old.Added, old.Hidden), v.changes, replace(next.Hidden, next.Added))...)
	}
	v.changes = nil
}

// announcement returns how this host's containers differ from the view. Ended containers alone are announced only during an outage,
// because the managers otherwise delete them at once.
func announcement(v *view, records []*endpoint.Record, outage bool) *statev1.Batch {
	b := &statev1.Batch{Index: v.index}
	for _, r := range records {
		switch n, _ := v.Network(r.Network); {
		case !announce.Covers(n):
		case r.Vacated(), r.Link == endpoint.Absent && r.Handover:
			b.Deltas = append(b.Deltas, &statev1.Delta{RemovedEndpoint: r.ID})
		case r.Announced():
			b.Deltas, outage = append(b.Deltas, &statev1.Delta{Endpoint: r.Endpoint(v.self)}), true
		}
	}
	if !outage {
		b.Deltas = nil
	}
	return b
}

func replace(from, to map[string]*statev1.Endpoint) (out []catalog.Change) {
	for _, e := range from {
		out = append(out, catalog.Change{From: e})
	}
	for _, e := range to {
		out = append(out, catalog.Change{To: e})
	}
	return out
}
