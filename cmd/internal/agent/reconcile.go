package agent

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/cni/cniconf"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/link"
)

var (
	networkCheck = &health.Check{Name: "network", Loss: true, Level: slog.LevelWarn, Message: "cannot update a network; will retry"}
	replicaCheck = &health.Check{Level: slog.LevelWarn, Message: "cannot save the replica; after a crash, new containers may wait for the managers"}
)

// The methods of this file need a.mu held, except for sync.

// observe applies an update to the view, and updates the table's records of local endpoints.
func (a *Agent) observe(u controlplane.Update) {
	v := &a.view
	v.self, _ = a.cp.Self()
	v.apply(u)
	a.Provisional.update()
	if v.durable && a.vtep != nil { // the first update comes from the disk
		a.Health.Set(replicaCheck, "", a.cp.SaveReplica())
	}
	a.noteUpdate()
	if u.Reset || v.dirtyNodes[v.self] {
		a.SelfChanged.Notify()
	}
	defer a.caught.Broadcast()
	defer a.open(u.Reset)
	a.observeRecords()
}

// observeRecords tells the table what the view says about each record.
func (a *Agent) observeRecords() {
	v := &a.view
	if v.index == 0 || v.self == "" {
		return // nothing is known
	}
	for _, r := range a.Table.All() {
		if r.Network == "" { // it was found by its interface
			for id, n := range v.networks {
				if n.GetVni() == r.VNI {
					r = cmp.Or(a.Table.Update(r.ID, endpoint.NoEvent, func(r *endpoint.Record) {
						r.Network = id
						if strings.HasPrefix(r.Interface, convert.RoutedDevice) {
							r.CNIConfig = cniconf.File(cniconf.Dir, n.Name) // without one, the host would lose its source check
						}
					}), r)
				}
			}
		}
		event, e := v.event(r)
		absent := event == endpoint.SeenMissing || event == endpoint.SeenElsewhere
		if absent && r.Identity.Lost && a.Policies.unconfirmed { // nothing says which index has the endpoint
			continue
		}
		a.Policies.recoverTraits(r, e)
		switch now := a.Table.Observe(r.ID, event, e); {
		case now == nil && r.Link != endpoint.None:
			a.log.Info("removed an endpoint from this host", "endpoint", r.Title(), "netns", r.NetNS)
		case now != nil && now.Registration == endpoint.Lost && r.Registration != endpoint.Lost:
			a.retry.Notify()
		}
	}
}

// sync runs a pass after a change of the table.
func (a *Agent) sync() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.reconcile()
	return a.Table.Save()
}

// results holds the outcome of one pass by endpoint ID. An interface that was already up appears only if it was checked
// or failed.
type results map[string]vtep.AttachmentResult

// reconcile runs one pass, which applies changes to the VTEP, the DNS servers and the disk. It also verifies the
// interfaces in check against the kernel. Failures are reported as problems, and Resync retries them.
func (a *Agent) reconcile(check ...string) results {
	got, changed := a.apply(check...)
	if changed || got != nil { // a network may have lost or gained egress
		a.promoteStandby(a.Table.All())
	}
	if a.vtep != nil {
		a.Policies.dropHolds()
	}
	a.saveApplied()
	_ = a.Table.Save() // the table reports a failure as a problem
	return got
}

// apply plans and applies the networks that have changed, and reports whether the table had changed.
func (a *Agent) apply(check ...string) (got results, changed bool) {
	v := &a.view
	if a.vtep == nil {
		return nil, false
	}
	if moved := a.nodes.update(v); moved {
		a.sizePackets() // the path to a new node is not known yet
	}
	defer a.nodes.removeStale() // when no network uses them any more
	defer func() {
		if changed {
			a.DNS.SetClients(a.Table.All())
			a.Catalog.Changed.Notify() // new containers need the rules for services
		}
	}()
	changed = a.markChanged()
	for id := range v.dirty {
		for _, r := range a.Table.On(id) {
			if r.Link == endpoint.Unknown {
				a.Table.Locate(r.ID)
			}
		}
	}
	changed = a.markChanged() || changed // this pass covers what Locate has found
	a.Provisional.update()
	var ids []string
	var specs []vtep.NetworkSpec
	var records [][]*endpoint.Record
	for _, id := range slices.Sorted(maps.Keys(v.dirty)) {
		n, on := v.networks[id], a.Table.On(id)
		mesh := n.GetIngress() && n.gateway(v.self) != nil // every node of a Swarm forwards into the ingress network
		if n.Network == nil || len(on) == 0 && !mesh {     // first, because a new network may have its name and VNI
			a.removeNetwork(id, n)
			continue
		}
		if now := n.meshOptions(); now != n.options { // they affect all mappings
			n.options, n.before = now, nil
		}
		patched := v.patched(n)
		spec := plan(v, patched, on)
		spec.Policy, spec.Released = a.Policies.plan(n, patched.endpoints, on)
		for _, r := range on {
			if slices.Contains(check, r.ID) {
				spec.Check = append(spec.Check, r.VTEPID())
			}
		}
		ids, specs, records = append(ids, id), append(specs, spec), append(records, on)
	}
	clear(v.dirty)
	if len(specs) == 0 {
		return nil, changed
	}
	got = results{}
	for i, res := range a.vtep.Apply(specs...) {
		n := v.networks[ids[i]]
		n.before = nil
		if res.Err == nil {
			n.before = map[string]*statev1.Endpoint{}
		}
		if n.options.ipv6 {
			a.Catalog.Changed.Notify() // a task's rules wait for its IPv6 address
		}
		err := errors.Join(res.Err, a.record(&specs[i], &res, records[i], got))
		// A network that could not be created may have a sandbox from the previous process, unless its name is another's.
		if c, ok := errors.AsType[*vtep.ConfigError](res.Err); res.Attachments != nil || !ok || c.Field != "name" {
			n.applied = n.Name
		}
		if res.Attachments != nil {
			started, dnsErr := a.DNS.Start(n.Id, func() (net.PacketConn, net.Listener, error) { return a.vtep.ListenDNS(n.Name) })
			changed, err = changed || started, errors.Join(err, dnsErr)
		}
		if convert.HasGateways(n.Network) && n.gateway(v.self) == nil && a.Health.Text(networkCheck, ids[i]) == "" {
			a.retry.Notify() // leases a gateway interface; a retry must not cause the next one
		}
		a.report(ids[i], n, err)
	}
	return got, changed
}

// markChanged marks the networks whose records have changed, and reports whether there are any.
func (a *Agent) markChanged() bool {
	changed := a.Table.TakeChanged()
	for id := range changed {
		a.view.network(id)
	}
	return len(changed) > 0
}

// record passes the result of each attachment to the table and to got. It returns their errors.
func (a *Agent) record(spec *vtep.NetworkSpec, res *vtep.NetworkResult, records []*endpoint.Record, got results) error {
	byID := make(map[string]*endpoint.Record, len(records))
	for _, r := range records {
		byID[r.VTEPID()] = r
	}
	var errs []error
	for i := range spec.Attachments {
		x := vtep.AttachmentResult{Err: res.Err}
		if res.Attachments != nil {
			x = res.Attachments[i]
		}
		r := byID[spec.Attachments[i].ID]
		switch {
		case r == nil && res.Attachments != nil && x.Err != nil:
			errs = append(errs, fmt.Errorf("containers of this host have no egress: %w", x.Err))
			continue
		case r == nil:
			continue
		case r.Handover && errors.Is(x.Err, link.ErrNotConnected):
			a.Table.Update(r.ID, endpoint.Ended, nil)
		case x.Err != nil:
			a.Table.Update(r.ID, endpoint.AttachFailed, nil)
		case r.Link != endpoint.Up || x.Interface != "" && x.Interface != r.Interface:
			a.Table.Update(r.ID, endpoint.Attached, func(r *endpoint.Record) { r.Interface = cmp.Or(x.Interface, r.Interface) })
		}
		err := x.Err
		if _, refused := errors.AsType[*vtep.ConfigError](x.PortErr); err == nil && !refused { // setPorts takes refused ports back
			err = x.PortErr
		}
		if err != nil && res.Attachments != nil && !(r.Handover && errors.Is(err, link.ErrNotConnected)) {
			errs = append(errs, fmt.Errorf("attach %s: %w", r.Title(), err))
		}
		if r.Link != endpoint.Up || x.Err != nil || x.PortErr != nil || slices.Contains(spec.Check, r.VTEPID()) {
			x.Attached = asRequested(x.Attached, r)
			got[r.ID] = x
		}
	}
	return errors.Join(errs...)
}

// asRequested replaces the VTEP's internal identifiers in x with those from the request.
func asRequested(x vtep.Attached, r *endpoint.Record) vtep.Attached {
	x.ID, x.NetNS, x.Interface = r.ID, r.NetNS, cmp.Or(x.Interface, r.Interface)
	return x
}

// removeNetwork removes a network from the VTEP, because it is gone or this host has no containers on it.
func (a *Agent) removeNetwork(id string, n *network) {
	a.Policies.forget(id)
	n.before = nil
	if n.applied != "" {
		a.DNS.Stop(id)
		if err := a.vtep.RemoveNetwork(n.applied); err != nil && !errors.Is(err, vtep.ErrNoNetwork) {
			a.report(id, n, err)
			return
		}
		n.applied = ""
	}
	a.report(id, n, nil)
	if n.Network == nil && len(n.endpoints) == 0 {
		delete(a.view.networks, id)
	}
}

func (a *Agent) report(id string, n *network, err error) {
	name, text := cmp.Or(n.GetName(), id), ""
	if err != nil {
		text = fmt.Sprintf("network %s: %v", name, err)
	}
	a.Health.SetText(networkCheck, id, text, "network", name, "error", err, "retry", retryEvery)
}

// markFailed marks the networks whose last pass failed. It also notes which interfaces a container runtime has deleted.
func (a *Agent) markFailed() {
	for id, n := range a.view.networks {
		if a.Health.Text(networkCheck, id) != "" {
			a.view.network(id)
		}
		if n.applied == "" {
			continue
		}
		handedOver := map[string]string{}
		for _, r := range a.Table.On(id) {
			if r.Handover && r.Link == endpoint.Up {
				handedOver[r.VTEPID()] = r.ID
			}
		}
		if len(handedOver) == 0 {
			continue
		}
		for _, x := range a.vtep.Attachments(n.applied) {
			if x.Gone {
				a.Table.Update(handedOver[x.ID], endpoint.Ended, nil)
			}
		}
	}
	a.promoteStandby(a.Table.All())
}
