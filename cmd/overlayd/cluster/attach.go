package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

// Attach creates the interface of an endpoint in a network namespace of this host. On an error nothing of it remains
// here.
func (f *Follower) Attach(ctx context.Context, e *statev1.Endpoint, netns, iface string) (vtep.Attached, error) {
	id, err := identityOf(netns)
	if err != nil {
		return vtep.Attached{}, err
	}
	return f.begin(ctx, e, &attachment{NetNS: netns, Namespace: id, Interface: iface})
}

// Offer creates the interface of an endpoint for a container tool, which finds it under the name device in the host's
// namespace and moves it to the path netns. On an error nothing of it remains here.
func (f *Follower) Offer(ctx context.Context, e *statev1.Endpoint, netns, device string) (vtep.Attached, error) {
	return f.begin(ctx, e, &attachment{NetNS: netns, Interface: device, Handover: true, fresh: true})
}

func (f *Follower) begin(ctx context.Context, e *statev1.Endpoint, a *attachment) (vtep.Attached, error) {
	if err := f.CatchUp(ctx); err != nil {
		return vtep.Attached{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.vtep == nil {
		return vtep.Attached{}, errors.New("this host does not forward for the cluster yet: see the log of overlayd for the reason")
	}
	n := f.networks[e.Network]
	if n == nil || n.state == nil || n.endpoints[e.Id] == nil {
		return vtep.Attached{}, errors.New("the endpoint was removed meanwhile: add it again")
	}
	a.ID, a.Network, a.VNI, a.Leased, a.Boot = e.Id, e.Network, n.state.Vni, time.Now(), f.boot
	a.know(e)
	a.Untold = !f.stock.kept[e.Id].IsZero()
	before := f.attached[e.Id] // whose container is gone
	if before != nil && n.up {
		if err := f.vtep.Detach(n.vtepName, before.key()); err != nil {
			return vtep.Attached{}, err
		}
	}
	f.attached[e.Id] = a
	undo := func(err error) (vtep.Attached, error) {
		if delete(f.attached, e.Id); before != nil {
			f.attached[e.Id] = before
		}
		if n.up {
			err = errors.Join(err, f.vtep.Detach(n.vtepName, a.key()))
		}
		f.settle(e.Network)
		return vtep.Attached{}, err
	}
	f.settle(e.Network)
	if !n.up {
		return undo(errors.New(n.problem))
	}
	if !a.there {
		// settle reports only the first of several errors. The one of this endpoint is needed.
		if err := f.attach(n, a); err != nil {
			return undo(err)
		}
	}
	got, err := f.find(n, a)
	if err != nil {
		return undo(err)
	}
	if err := f.save(); err != nil {
		return undo(err)
	}
	delete(f.stock.kept, e.Id)
	return got, nil
}

// errOtherInterface means that the interface of an endpoint is in the right namespace, but has another name than
// requested.
var errOtherInterface = errors.New("its interface has another name")

// Again checks, and repairs, the interface of an endpoint that is already attached in its namespace.
func (f *Follower) Again(ctx context.Context, id, iface string) (vtep.Attached, error) {
	if err := f.CatchUp(ctx); err != nil {
		return vtep.Attached{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil || f.networks[a.Network] == nil || f.networks[a.Network].endpoints[id] == nil {
		return vtep.Attached{}, errors.New("the endpoint was removed meanwhile: add it again")
	}
	if iface != "" && a.Interface != "" && iface != a.Interface {
		return vtep.Attached{}, errOtherInterface
	}
	n := f.networks[a.Network]
	f.settle(a.Network)
	if !n.up {
		return vtep.Attached{}, errors.New(n.problem)
	}
	if err := f.attach(n, a); err != nil {
		return vtep.Attached{}, err
	}
	got, err := f.find(n, a)
	return got, errors.Join(err, f.save())
}

// occupies compares an endpoint of this host with the namespace of a new container. same means that its interface is
// in that namespace. free means that its container is gone, or not known here.
func (f *Follower) occupies(id, netns string, ns link.Identity) (same, free bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil || a.Removing {
		return false, true
	}
	switch f.locate(a) {
	case here:
		return a.Namespace == ns, a.Namespace != ns && a.NetNS == netns // another namespace has the name now
	case unsure:
		return false, false
	}
	return false, true
}

// handedOver reports whether a container tool has the interface of an endpoint, had it before the host restarted, or
// is about to get it.
func (f *Follower) handedOver(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.attached[id] != nil && f.attached[id].Handover || f.keeps(id)
}

// vacate removes an endpoint if the interface that a container tool had is gone. A tool that was killed may request
// the address again before this host has noticed. vacate reports whether the endpoint is gone.
func (f *Follower) vacate(ctx context.Context, id string) (bool, error) {
	f.mu.Lock()
	a := f.attached[id]
	if a == nil || !a.Handover {
		f.mu.Unlock()
		return a == nil, nil
	}
	if n := f.networks[a.Network]; n != nil && n.up && n.endpoints[id] != nil && f.vtep != nil {
		if err := f.attach(n, a); err != nil { // which looks whether the interface is there
			f.log.Debug("cannot look for the interface of a container", "endpoint", id, "error", err)
		}
	}
	free := a.taken
	f.mu.Unlock()
	if !free {
		return false, nil
	}
	return true, f.Release(ctx, id)
}

// Withdraw removes the interface that a container tool had. The endpoint goes when the tool releases its addresses,
// or else soon by itself.
func (f *Follower) Withdraw(id string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil {
		return nil
	}
	if n := f.networks[a.Network]; n != nil && n.up && f.vtep != nil {
		if err := f.vtep.Detach(n.vtepName, a.key()); err != nil {
			return err
		}
	}
	a.there, a.taken = false, true
	return f.save()
}

// know copies the managers' data of the endpoint.
func (a *attachment) know(e *statev1.Endpoint) {
	a.MAC, a.IPs, a.Index = macText(e.Mac), e.Ips, max(a.Index, e.Index)
	if !a.Untold {
		a.Name, a.Aliases = e.Name, e.Aliases
	}
	a.Allowed, a.Stations, a.Forwards = e.AllowAddresses, macTexts(e.AllowMacs), e.Router
}

// endpoint returns the endpoint of an attachment as of the replica's index, or nil.
//
// After a crash the replica on disk can be older than the attachment. The saved record then stands in for the endpoint, unless the
// replica lacks the gateway interface too: the container would lose its default route.
func (a *attachment) endpoint(n *network, index uint64) *statev1.Endpoint {
	if e := n.endpoints[a.ID]; e != nil || index >= a.Index {
		return e
	}
	mac, err := addr.ParseMAC(a.MAC) // the first release saved none
	if err != nil || n.state.WayOut && n.port.id == "" {
		return nil
	}
	return &statev1.Endpoint{
		Id: a.ID, Name: a.Name, Aliases: a.Aliases, Mac: mac[:], Ips: a.IPs,
		AllowAddresses: a.Allowed, AllowMacs: macsOf(a.Stations), Router: a.Forwards,
	}
}

// attach makes the VTEP create or check the interface of an attachment that has an endpoint.
func (f *Follower) attach(n *network, a *attachment) error {
	e := a.endpoint(n, f.index)
	a.know(e)
	spec := vtep.Attachment{
		ID: a.key(), Name: a.Name, NetNS: a.path(), Interface: a.Interface, MAC: addr.MAC(e.Mac), Published: a.Published,
		PortsHeld: a.PortsHeld, Handover: a.Handover,
		Permit: permitOf(e),
	}
	if a.Handover && !a.fresh {
		spec.Interface = "" // the tool has it; another one would be of no use
	}
	var err error
	if spec.Addresses, err = prefixes(n.state, e); err != nil {
		return err
	}
	for _, g := range n.routers() {
		if slices.ContainsFunc(spec.Addresses, func(p netip.Prefix) bool { return p.Contains(g) }) {
			spec.Gateways = append(spec.Gateways, g)
		}
	}
	got, err := f.vtep.Attach(n.vtepName, spec)
	if a.Handover && errors.Is(err, link.ErrNotConnected) {
		a.taken = true // tidy removes the endpoint
		return nil
	}
	if err != nil {
		return err
	}
	a.Interface, a.there, a.fresh = cmp.Or(got.Interface, a.Interface), len(got.Published) == len(a.Published), false
	if !a.there { // somebody has taken a published port meanwhile; it is tried again
		return errors.New(got.Problem)
	}
	return nil
}

// attachAll creates the missing interfaces on a network, in namespaces that exist.
func (f *Follower) attachAll(id string, n *network) error {
	var errs []error
	for _, a := range f.attached {
		if a.Network == id && !a.there && !a.Removing && a.endpoint(n, f.index) != nil && f.locate(a) == here {
			if err := f.attach(n, a); err != nil {
				errs = append(errs, fmt.Errorf("attach %s: %w", cmp.Or(a.Name, a.ID), err))
			}
		}
	}
	return errors.Join(errs...)
}

// hasAttached reports whether this host has interfaces on a network.
func (f *Follower) hasAttached(network string) bool {
	for _, a := range f.attached {
		if a.Network == network {
			return true
		}
	}
	return false
}

// attachedNetworks is hasAttached for all networks at once.
func (f *Follower) attachedNetworks() map[string]bool {
	out := map[string]bool{}
	for _, a := range f.attached {
		out[a.Network] = true
	}
	return out
}

// dropStale removes the interfaces of endpoints that the managers have removed or moved to another host. After a
// crash, the copy on disk may be older than the last attachment. An endpoint that it does not know yet is kept, and
// so is one that the managers have lost: see claim.
func (f *Follower) dropStale(id string, n *network) {
	if f.index == 0 {
		return // nothing is known yet
	}
	self, _ := f.cp.Self()
	changed := false
	for _, a := range f.attached {
		if a.Network != id {
			continue
		}
		e := n.endpoints[a.ID]
		if n.state != nil && e != nil && e.Node == self || f.index < a.Index {
			a.lost = false
			continue
		}
		if n.state != nil && e == nil && !a.dismissed && !a.unlisted && !a.Removing && self != "" {
			if !a.lost {
				a.lost = true
				f.hurry()
			}
			continue
		}
		if err := f.takeAway(a); err != nil {
			f.log.Warn("cannot remove an interface", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS, "error", err)
			continue
		}
		f.log.Info("removed an endpoint from this host", "endpoint", cmp.Or(a.Name, a.ID), "netns", a.NetNS)
		changed = true
	}
	if changed {
		if err := f.save(); err != nil {
			f.log.Warn("cannot save the list of attached endpoints", "error", err)
		}
	}
}

// takeAway removes an interface, even if it does not seem to exist, and forgets it.
func (f *Follower) takeAway(a *attachment) error {
	if n := f.networks[a.Network]; n != nil && n.up && f.vtep != nil {
		if err := f.vtep.Detach(n.vtepName, a.key()); err != nil {
			return err
		}
	}
	delete(f.attached, a.ID)
	return nil
}

func (f *Follower) find(n *network, a *attachment) (vtep.Attached, error) {
	for _, x := range f.vtep.Attachments(n.vtepName) {
		if x.ID == a.key() {
			x.ID, x.NetNS = a.ID, a.NetNS
			return x, nil
		}
	}
	return vtep.Attached{}, errors.New("its interface disappeared while overlayd attached it: check that the namespace still exists")
}

// forgetAttached removes the remaining interfaces, and the list of them, after this host has left its cluster. f.mu
// is held, and there is a VTEP.
func (f *Follower) forgetAttached() {
	if _, err := f.vtep.RemoveOrphans(nil); err != nil {
		f.log.Warn("cannot remove the cluster's networks from this host", "error", err)
	}
	if len(f.attached)+len(f.stock.leaving) == 0 {
		return
	}
	clear(f.attached)
	clear(f.stock.leaving)
	if err := f.save(); err != nil {
		f.log.Warn("cannot clear the list of attached endpoints", "error", err)
	}
}

// Detach removes the interface of an endpoint, if it is on this host.
func (f *Follower) Detach(id string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	a := f.attached[id]
	if a == nil {
		return nil
	}
	if err := f.takeAway(a); err != nil {
		return err
	}
	if f.networks[a.Network] != nil {
		f.settle(a.Network)
	}
	return f.save()
}

// DetachAll removes all interfaces of this host before it leaves its cluster.
func (f *Follower) DetachAll() error {
	f.mu.Lock()
	ids := make([]string, 0, len(f.attached))
	for id := range f.attached {
		ids = append(ids, id)
	}
	f.mu.Unlock()
	var errs []error
	for _, id := range ids {
		errs = append(errs, f.Detach(id))
	}
	return errors.Join(errs...)
}

// Attached returns the interfaces of this host by the IDs of their endpoints.
func (f *Follower) Attached() map[string]vtep.Attached {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]vtep.Attached{}
	if f.vtep == nil {
		return out
	}
	by := map[string]*attachment{}
	for _, a := range f.attached {
		by[a.key()] = a
	}
	for _, n := range f.networks {
		if !n.up {
			continue
		}
		for _, x := range f.vtep.Attachments(n.vtepName) {
			if a := by[x.ID]; a != nil {
				x.ID, x.NetNS = a.ID, a.NetNS
			}
			out[x.ID] = x
		}
	}
	return out
}

// dropUnclaimed removes interfaces of an earlier daemon that belong to no endpoint of this host.
func (f *Follower) dropUnclaimed(n *network) error {
	if n.claimed {
		return nil
	}
	ids, err := f.vtep.Unclaimed(n.vtepName)
	for _, a := range f.attached {
		ids = slices.DeleteFunc(ids, func(id string) bool { return id == a.key() })
	}
	for _, id := range ids {
		err = errors.Join(err, f.vtep.Detach(n.vtepName, id))
	}
	n.claimed = err == nil
	return err
}

// Problems lists what is wrong on this host, for people.
func (f *Follower) Problems() []string { return api.FindingLines(f.Findings()) }

// Findings returns Problems with their severity.
func (f *Follower) Findings() []*overlaydv1.Finding {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []*overlaydv1.Finding
	add := func(weight, check string, problems ...string) {
		for _, p := range problems {
			out = append(out, &overlaydv1.Finding{Weight: weight, Check: check, Problem: p})
		}
	}
	if f.noVTEP != "" {
		add(api.WeightLoss, "not_forwarding", "this host does not forward for the cluster: "+f.noVTEP)
	}
	if f.unsaved != "" {
		add(api.WeightRisk, "disk", f.unsaved)
	}
	if f.reached.problem != "" {
		add(api.WeightLoss, "not_forwarding", f.reached.problem)
	}
	if f.naming != nil && len(f.naming.servers) > 0 && f.naming.forwarder.Problem() != "" {
		add(api.WeightLoss, "names", f.naming.forwarder.Problem())
	}
	for id, n := range f.networks {
		if n.problem != "" {
			add(api.WeightLoss, "network", "network "+n.name(id)+": "+n.problem)
		}
	}
	out = append(out, f.keys.findings()...)
	add(api.WeightLoss, "endpoint", f.losses()...)
	if v, ok := f.vtep.(Outside); ok {
		add(api.WeightLoss, "firewall_forward", v.Obstacles()...)
	}
	slices.SortFunc(out, func(a, b *overlaydv1.Finding) int { return strings.Compare(a.Problem, b.Problem) })
	return out
}
