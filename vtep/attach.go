package vtep

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/internal/egress"
	"github.com/overlayd/overlayd/vtep/internal/sandbox"
	"github.com/overlayd/overlayd/vtep/link"
)

// An attachment has three parts: an entry in the forwarding tables, an interface in package sandbox, and the masquerade
// and DNAT rules of package egress. The host routes for its containers by a gateway interface: an attachment with Router set.

// hostNetNS is the network namespace of this process, unless the thread has entered another.
const hostNetNS = "/proc/thread-self/ns/net"

func gatewayDevice(vni addr.VNI) string { return ruleset.DevicePrefix + vni.String() }

// attacher connects containers and gateway interfaces to their networks. VTEP.change guards it, except for status.
type attacher struct {
	egress     *egress.Egress
	workers    *workerPool
	announcer  *announcer
	checkPaths func(*network) // to its peers
	dirty      loop.Signal    // wakes the reconciler

	pruned bool // see VTEP.Prune
}

// apply detaches, then attaches gateway interfaces, and then containers.
func (at *attacher) apply(jobs []*job) {
	at.detachRemoved(jobs)
	for _, j := range jobs {
		j.n.setPolicy(j.spec)
		at.egress.Retain(j.n.cfg.VNI, func(id string) bool { return j.n.wanted[id] || j.n.sandbox.Get(id) != nil })
	}

	at.attachGateways(jobs)
	// A new gateway interface needs its rules before containers get a default route through it.
	needsRules := slices.ContainsFunc(jobs, func(j *job) bool { return len(j.undo) > 0 })
	if needsRules {
		at.writeRules(jobs)
	}
	at.attachAll(jobs, containerInterface)
	at.writeRules(jobs)

	for _, j := range jobs {
		for k := range j.Attachments {
			if i := j.n.sandbox.Get(j.spec.Attachments[k].ID); i != nil {
				j.Attachments[k].Attached = at.status(j.n, i)
			}
		}
	}
}

// detachRemoved records which attachments each spec names, makes room for their results, and detaches all others.
func (at *attacher) detachRemoved(jobs []*job) {
	var shrinking []*job
	for _, j := range jobs {
		j.Attachments = make([]AttachmentResult, len(j.spec.Attachments))
		j.n.wanted = make(map[string]bool, len(j.spec.Attachments))
		for i := range j.spec.Attachments {
			j.n.wanted[j.spec.Attachments[i].ID] = true
		}
		for _, id := range j.spec.Keep {
			j.n.wanted[id] = true
		}
		if len(unwanted(j.n, at.pruned || j.spec.DetachLeftovers)) > 0 {
			shrinking = append(shrinking, j)
		}
	}
	overlap(shrinking, func(j *job) {
		j.Err = errors.Join(j.Err, at.detachUnwanted(j.n, at.pruned || j.spec.DetachLeftovers))
	})
}

// writeRules writes the host's NAT rules. If that fails, it undoes the changes that depend on them, and schedules a retry.
func (at *attacher) writeRules(jobs []*job) {
	err := at.egress.Write()
	for _, j := range jobs {
		if err != nil {
			for _, undo := range j.undo {
				undo(err)
			}
		}
		j.undo = nil
	}
	if err != nil {
		at.dirty.Notify()
	}
}

// unwanted returns the interfaces that the last spec of a network does not name. leftovers includes those of an earlier process.
func unwanted(n *network, leftovers bool) (ids []string) {
	if leftovers {
		ids = slices.DeleteFunc(n.sandbox.Left(), func(id string) bool { return n.wanted[id] })
	}
	for _, i := range n.sandbox.All() {
		if !n.wanted[i.ID] {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func (at *attacher) detachUnwanted(n *network, leftovers bool) (err error) {
	for _, id := range unwanted(n, leftovers) {
		err = errors.Join(err, at.detach(n, id))
	}
	return err
}

// detach removes an interface and its forwarding entry. The entry stays if its MAC address has moved to another host.
func (at *attacher) detach(n *network, id string) error {
	old := n.sandbox.Get(id)
	if err := n.sandbox.Detach(id); err != nil {
		return err
	}
	if old != nil {
		n.stations.Remove(n.fwd, old.MAC, true)
	}
	at.egress.Retain(n.cfg.VNI, func(other string) bool { return other != id })
	return nil
}

// interfaceKind distinguishes the two kinds of attachment, which are applied in separate passes.
type interfaceKind int

const (
	gatewayInterface interfaceKind = iota
	containerInterface
)

func interfaceKindOf(a *Attachment) interfaceKind {
	if a.Router {
		return gatewayInterface
	}
	return containerInterface
}

// attachAll applies all attachments of one kind. Networks proceed concurrently, and the attachments of each in order.
func (at *attacher) attachAll(jobs []*job, kind interfaceKind) {
	var batches [][]func()
	for _, j := range jobs {
		batch := at.prepareBatch(j, kind)
		if len(batch) > 0 {
			batches = append(batches, batch)
		}
	}
	overlap(batches, func(batch []func()) {
		for _, attach := range batch {
			attach()
		}
	})
	for _, j := range jobs { // in order, so that the first one wins a port
		for k := range j.spec.Attachments {
			if a := &j.spec.Attachments[k]; interfaceKindOf(a) == kind {
				at.setEgress(j, a, &j.Attachments[k])
			}
		}
	}
}

// prepareBatch returns a call for each attachment of one kind that is new, has changed or must be checked. For the others, it
// restores missing forwarding entries at once.
func (at *attacher) prepareBatch(j *job, kind interfaceKind) (batch []func()) {
	var unreachable []netip.Addr // the addresses of a gateway interface that is wanted but not attached
	routed := j.n.sandbox.Gateway() != nil
	for k := range j.spec.Attachments {
		a := &j.spec.Attachments[k]
		if a.Router && !routed {
			unreachable = addressesOf(a.Addresses)
		}
		if interfaceKindOf(a) != kind {
			continue
		}
		spec := interfaceSpec(j.n, a, unreachable)
		mode := j.attachMode(a.ID)
		if mode != sandbox.Trust || !j.n.sandbox.Current(&spec, routed) {
			batch = append(batch, func() { at.attach(j, &j.Attachments[k], spec, mode) })
		} else if j.n.unregistered(a) {
			j.n.stations.Set(j.n.fwd, a.MAC, fdb.Local, addressesOf(a.Addresses), clonePermit(a.Permit))
		}
	}
	return batch
}

// attachMode returns how thoroughly the job checks an existing interface.
func (j *job) attachMode(id string) sandbox.Mode {
	switch {
	case j.force:
		return sandbox.Follow
	case slices.Contains(j.spec.Check, id):
		return sandbox.Verify
	}
	return sandbox.Trust
}

// interfaceSpec converts an attachment to a sandbox.Spec. It omits default routes through unreachable gateways.
func interfaceSpec(n *network, a *Attachment, unreachable []netip.Addr) sandbox.Spec {
	s := sandbox.Spec{
		ID: a.ID, Name: a.Name, NetNS: a.NetNS, Interface: a.Interface, MAC: a.MAC, Addresses: a.Addresses, Gateways: a.Gateways,
		Permit: a.Permit, Handover: a.Handover, Router: a.Router, HostOnly: a.HostOnly,
	}
	if a.Router {
		s.NetNS, s.Interface = hostNetNS, gatewayDevice(n.cfg.VNI)
	} else if len(unreachable) > 0 {
		s.Gateways = slices.DeleteFunc(slices.Clone(a.Gateways), func(g netip.Addr) bool { return slices.Contains(unreachable, g) })
	}
	return s
}

// unregistered reports whether an attachment lost its MAC or an address to a mapping that has since been removed.
func (n *network) unregistered(a *Attachment) bool {
	id, known := n.fwd.FDB.LookupStatic(a.MAC)
	return !known || id == fdb.Local && slices.ContainsFunc(a.Addresses, func(p netip.Prefix) bool {
		_, owned := n.fwd.Neighbors.Lookup(p.Addr())
		return !owned
	})
}

func clonePermit(p addr.Permit) addr.Permit {
	return addr.Permit{Addresses: slices.Clone(p.Addresses), MACs: slices.Clone(p.MACs), Router: p.Router}
}

// attach applies one attachment that is new or has changed.
func (at *attacher) attach(j *job, r *AttachmentResult, spec sandbox.Spec, mode sandbox.Mode) {
	fail := func(err error) {
		r.Err = fmt.Errorf("attaching endpoint %q to network %q: %w", spec.ID, j.n.cfg.Name, err)
	}
	spec.Addresses, spec.Gateways, spec.Permit = slices.Clone(spec.Addresses), slices.Clone(spec.Gateways), clonePermit(spec.Permit)
	isNew := j.n.sandbox.Get(spec.ID) == nil
	created, err := at.connect(j.n, spec, mode)
	if ns, is := errors.AsType[*sandbox.NamespaceError](err); is {
		err = &ConfigError{"netns", ns.Err}
	}
	if err != nil {
		fail(err)
	} else if created && isNew && j.n.sandbox.Gateway() != nil {
		j.undo = append(j.undo, func(err error) { fail(errors.Join(err, at.detach(j.n, spec.ID))) })
	}
}

// connect adds the forwarding entry and attaches the interface. After an error the tables are as they were.
func (at *attacher) connect(n *network, spec sandbox.Spec, mode sandbox.Mode) (created bool, err error) {
	if err := n.checkAttachment(&spec); err != nil {
		return false, err
	}
	adopting := mode == sandbox.Trust && n.sandbox.IsLeft(spec.ID)
	if spec.Router && !adopting {
		if err := checkShadowing(spec.Addresses, spec.Interface); err != nil {
			return false, err
		}
		if err := at.egress.Route(spec.Addresses, spec.HostOnly); err != nil {
			return false, &HostError{"router", err}
		}
	}
	// The forwarding entry must exist before the interface sends its first frame.
	old, ips := n.sandbox.Get(spec.ID), addressesOf(spec.Addresses)
	moved := newAddresses(n, spec.MAC, ips)
	undo := n.stations.Swap(n.fwd, spec.MAC, fdb.Local, ips, spec.Permit)
	created, err = n.sandbox.Attach(spec, mode)
	if err != nil {
		undo()
		return false, err
	}
	if old != nil && old.MAC != spec.MAC {
		n.stations.Remove(n.fwd, old.MAC, true)
	}
	n.fast.Tables.Sync()
	at.workers.tablesChanged()
	if !adopting { // a restart moves no address
		at.announcer.announce(n, spec.MAC, moved)
	}
	if created { // flooded frames start no probes, and the container is about to depend on these paths
		at.checkPaths(n)
	}
	return created, nil
}

// setEgress passes the addresses and published ports of an attachment to package egress. A failed attachment keeps the
// rules that an earlier process wrote for its interface.
func (at *attacher) setEgress(j *job, a *Attachment, r *AttachmentResult) {
	var e egress.Endpoint
	if i := j.n.sandbox.Get(a.ID); i != nil {
		e = egressOf(&j.n.cfg, a, i.Addresses, i.Aside)
	} else if j.n.sandbox.IsLeft(a.ID) && checkAddresses(a.Addresses) == nil {
		e = egressOf(&j.n.cfg, a, slices.Clone(a.Addresses), addressesOf(a.Addresses))
	} else {
		return
	}
	fail := func(err error) {
		r.PortErr = fmt.Errorf("publishing ports of endpoint %q of network %q: %w", a.ID, j.n.cfg.Name, err)
	}
	undo, err := at.egress.Set(j.n.cfg.VNI, e, j.force)
	switch refused, is := errors.AsType[*egress.PortError](err); {
	case !is:
		r.PortErr = err
	case refused.Index < 0:
		fail(&ConfigError{"published", refused.Err})
	default:
		fail(&ConfigError{fmt.Sprintf("publish[%d]", refused.Index), refused.Err})
	}
	if undo != nil {
		j.undo = append(j.undo, func(err error) { undo(); fail(err) })
	}
}

func egressOf(c *Network, a *Attachment, addresses []netip.Prefix, aside []netip.Addr) egress.Endpoint {
	if a.Router {
		return egress.Endpoint{ID: a.ID, Addresses: addresses, Device: gatewayDevice(c.VNI), Metadata: a.Metadata, HostOnly: a.HostOnly}
	}
	return egress.Endpoint{
		ID: a.ID, Name: a.Name, Network: c.Name, Addresses: addresses, Aside: aside, Ports: a.Published, PortsHeld: a.PortsHeld,
	}
}

// keepRules preserves the NAT rules of a network that could not be created. It derives them from the spec.
func (at *attacher) keepRules(spec *NetworkSpec) {
	_, gone := link.MTU(gatewayDevice(spec.VNI))
	kept := map[string]bool{}
	for i := range spec.Attachments {
		if a := &spec.Attachments[i]; gone == nil && checkAddresses(a.Addresses) == nil {
			kept[a.ID] = true
			// The Apply that creates the network reports the ports that are taken.
			_, _ = at.egress.Set(spec.VNI, egressOf(&spec.Network, a, slices.Clone(a.Addresses), addressesOf(a.Addresses)), true)
		}
	}
	at.egress.Retain(spec.VNI, func(id string) bool { return kept[id] })
}

func (at *attacher) status(n *network, i *sandbox.Interface) Attached {
	a := Attached{
		ID: i.ID, Name: i.Name, NetNS: i.NetNS, Interface: i.Device, MAC: i.MAC, Addresses: slices.Clone(i.Addresses),
		Gateways: slices.Clone(i.Gateways), Permit: i.Permit, Router: i.Router,
		MTU: i.MTU, Problem: i.Problem, Gone: i.Problem == sandbox.Gone,
	}
	var missing error
	a.Published, missing = at.egress.Published(n.cfg.VNI, i.ID)
	if missing != nil && !a.Gone {
		a.Problem = joinProblems(a.Problem, missing.Error())
	}
	return a
}

// joinProblems joins the non-empty strings with semicolons.
func joinProblems(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(s string) bool { return s == "" }), "; ")
}

func addressesOf(prefixes []netip.Prefix) []netip.Addr {
	out := make([]netip.Addr, 0, len(prefixes))
	for _, p := range prefixes {
		out = append(out, p.Addr())
	}
	return out
}
