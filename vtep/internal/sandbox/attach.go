package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/vtep/link"
)

// readyTime is the longest that Attach waits for a new interface to pass packets.
const readyTime = 2 * time.Second

// Spec is the desired state of an interface; see vtep.Attachment. The Sandbox keeps its slices.
type Spec struct {
	ID, Name, NetNS, Interface string
	MAC                        addr.MAC
	Addresses                  []netip.Prefix
	Gateways                   []netip.Addr
	Permit                     addr.Permit
	Handover, Router, HostOnly bool
}

// equal ignores Interface, which counts only when the interface is created.
func (s *Spec) equal(o *Spec) bool {
	return s.Name == o.Name &&
		s.NetNS == o.NetNS &&
		s.MAC == o.MAC &&
		s.Handover == o.Handover &&
		s.Router == o.Router &&
		s.HostOnly == o.HostOnly &&
		slices.Equal(s.Addresses, o.Addresses) &&
		slices.Equal(s.Gateways, o.Gateways) &&
		s.Permit.Equal(o.Permit)
}

// Interface is an attached interface. It is immutable: a change replaces it.
type Interface struct {
	Spec
	Device  string // its name in the container
	MTU     mtu.OverlayMTU
	Problem string       // deviation from the Spec
	Aside   []netip.Addr // its addresses whose replies do not pass the gateway interface, so that they need SNAT

	port    string // its end in the sandbox
	ns      uint64 // ID of the container's namespace, whose path may be reused; 0 = not known, or Handover
	routed  bool   // the network had a gateway interface when the default routes were set
	adopted bool   // an earlier process created it, and this one has not checked it yet
	offered bool   // this process created it for a container runtime, and has not yet seen it up with its addresses
	trouble string // the part of Problem that needs an operator
	lowered link.Lowered
	given   link.Given // set by the container runtime
	lacks   bool       // a part of given was missing at the last check
	stale   bool       // the container's end needs an update that has failed
}

// Mode says how far Attach trusts an interface that exists.
type Mode int

const (
	Trust  Mode = iota // register an interface that an earlier process left, and check it in the background
	Verify             // compare the interface with the kernel, repair it, and set it up if it is down
	Follow             // also move the interface to the namespace that its path now refers to
)

// NamespaceError says why the namespace of a container cannot be opened.
type NamespaceError struct{ Err error }

func (e *NamespaceError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *NamespaceError) Unwrap() error { return e.Err }

// Current reports whether an interface is attached with this spec. routed says whether the network has a gateway
// interface, which determines the metrics of default routes via configured gateways.
func (s *Sandbox) Current(spec *Spec, routed bool) bool {
	i := s.Get(spec.ID)
	if i == nil || !i.equal(spec) {
		return false
	}
	metricsMatter := !i.Router && len(s.cfg.Gateways) > 0
	return !metricsMatter || i.routed == routed
}

// Attach creates, adopts or updates an interface, and reports whether it created one. After an error there is no new
// interface, and an attached one has its former Spec.
func (s *Sandbox) Attach(spec Spec, mode Mode) (created bool, err error) {
	s.work.Lock()
	defer s.work.Unlock()
	old := s.attached[spec.ID]
	next, moved := s.successor(old, spec)
	if moved {
		mode = Follow
	}
	tag, left := s.left[spec.ID]
	if left && mode == Trust {
		s.adopt(next, tag)
		return false, nil
	}
	if old == nil && !left {
		if err := s.Filter.refuse(spec.ID); err != nil {
			return false, err
		}
	}

	var got link.Connected
	var ns *link.Namespace
	switch {
	case spec.Handover:
		got, err = s.handOver(next, mode)
	case old != nil && mode != Follow:
		got, err = s.refresh(next, mode)
	default:
		ns, err = link.OpenNamespace(spec.NetNS)
		if err != nil {
			return false, &NamespaceError{err}
		}
		defer ns.Close()
		next.ns, next.MTU, next.stale, next.adopted = ns.ID(), s.mtu, false, false
		got, err = s.Connect(ns, s.veth(next), true)
		next.took(got)
	}
	if err != nil {
		s.rollBack(spec.ID, old, err)
		return false, err
	}

	s.put(spec.ID, next)
	if err := s.plug(next); err != nil {
		if got.Made {
			err = errors.Join(err, s.Disconnect(spec.ID))
		}
		s.rollBack(spec.ID, old, err)
		s.schedule(func(p *pending) { p.all = true }) // the port may have its new rules
		return false, err
	}
	s.forgetLeft(spec.ID)
	if !got.Made {
		return false, nil
	}
	if ns != nil {
		s.awaitReady(ns, spec.ID)
	}
	s.cfg.Changed(spec.ID, true)
	return true, nil
}

// successor returns the record that will replace old, which may be nil. An interface has moved if its NetNS or Handover has
// changed. It then keeps only its name.
func (s *Sandbox) successor(old *Interface, spec Spec) (next *Interface, moved bool) {
	next = &Interface{port: link.HostEnd(spec.ID), MTU: s.mtu}
	moved = old != nil && (old.NetNS != spec.NetNS || old.Handover != spec.Handover)
	if moved {
		next.Device = old.Device
	} else if old != nil {
		*next = *old
	}
	next.Spec = spec
	next.routed = s.Gateway() != nil
	return next, moved
}

// handOver creates a veth that a container runtime will move into its container, unless the veth exists.
func (s *Sandbox) handOver(i *Interface, mode Mode) (link.Connected, error) {
	got, err := s.Offer(s.veth(i))
	if err != nil {
		return got, err
	}
	i.took(got)
	i.offered = i.offered || got.Made
	if mode == Verify && !got.Made {
		_, _ = s.refresh(i, mode) // Problem has the error: the runtime may be moving the interface
	}
	return got, nil
}

// awaitReady waits until a new interface passes packets, for at most readyTime.
func (s *Sandbox) awaitReady(ns *link.Namespace, id string) {
	ready, err := s.Await(ns, id, readyTime)
	if !ready {
		s.host.Log.Debug("the first packets of a container may be lost: its interface is not ready yet",
			"network", s.cfg.Network, "endpoint", id, "error", err)
	}
}

// rollBack restores the record that an endpoint had before a failed Attach, and schedules a check. old may be nil.
func (s *Sandbox) rollBack(id string, old *Interface, cause error) {
	if old != nil && errors.Is(cause, link.ErrNotConnected) {
		gone := *old
		gone.Problem = Gone
		old = &gone
	}
	s.put(id, old)
	s.Recheck(id)
}

// adopt registers an interface that an earlier process left, with no system call.
func (s *Sandbox) adopt(i *Interface, tag uint32) {
	i.Device, i.MTU, i.adopted = i.Interface, cmp.Or(s.LeftMTU, s.mtu), true
	if i.Router {
		i.ns = s.host.Namespace
	}
	for _, p := range i.Addresses {
		if tag&direct(p.Addr()) == 0 {
			i.Aside = append(i.Aside, p.Addr())
		}
	}
	s.put(i.ID, i)
	s.forgetLeft(i.ID)
	s.schedule(func(p *pending) { p.all, p.quiet = true, true })
	s.Recheck(i.ID)
}

// direct returns the bit of a veth's tag which says that replies in the family of a pass the gateway interface. The tag carries
// Interface.Aside over a restart. A veth without one gets SNAT, which always works, until its container is checked.
func direct(a netip.Addr) uint32 {
	if a.Is4() {
		return 1
	}
	return 2
}

func (i *Interface) tag() (tag uint32) {
	for _, p := range i.Addresses {
		if !slices.Contains(i.Aside, p.Addr()) {
			tag |= direct(p.Addr())
		}
	}
	return tag
}

// plug makes an interface a port of the bridge. The guard rules come first, so a new container cannot send without them.
func (s *Sandbox) plug(i *Interface) error {
	if _, err := s.guard(s.guardedWith(i)); err != nil {
		return err
	}
	if i.Router {
		s.redirectGateway()
	}
	if _, _, err := s.repairPorts([]*Interface{i}); err != nil {
		return err
	}
	return s.SetTag(i.ID, i.tag())
}

// put publishes an interface; nil removes it. s.work is held.
func (s *Sandbox) put(id string, i *Interface) {
	defer s.cfg.Changed(id, i == nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attached[id] = i
	if i == nil {
		delete(s.attached, id)
	}
}

func (s *Sandbox) forgetLeft(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.left, id)
}

// took records the observed state of the container's end.
func (i *Interface) took(got link.Connected) {
	i.Device, i.Problem, i.trouble = cmp.Or(got.Interface, i.Device), got.Note, ""
	if !i.Handover {
		i.lowered = got.Lowered
	}
	if got.Aside { // its routes were not read
		return
	}
	i.Aside = nil
	for _, p := range i.Addresses {
		// A default route set by the runtime is unknown, so use SNAT.
		if i.Handover || slices.ContainsFunc(got.Elsewhere, func(g netip.Addr) bool { return g.Is4() == p.Addr().Is4() }) {
			i.Aside = append(i.Aside, p.Addr())
		}
	}
}

// veth describes an interface for package link. s.work is held.
func (s *Sandbox) veth(i *Interface) link.Veth {
	v := link.Veth{
		ID: i.ID, Interface: i.Interface, MAC: i.MAC, Addresses: i.Addresses, Gateways: i.Gateways, Router: i.Router,
		HostOnly: i.HostOnly,
		MTU:      int(s.mtu), TxQueueLen: s.cfg.TxQueueLen, GSOMaxSize: s.gso, Former: s.cfg.Gateways,
		Lowered: i.lowered, Given: i.given, Again: i.lacks, Proxy: i.ns == s.host.Namespace && len(i.Permit.Addresses) > 0,
	}
	if s.Gateway() != nil {
		v.Preferred = s.cfg.Gateways
	}
	if i.Router {
		v.GSOMaxSize = s.portGSO()
		return v
	}
	if s.host.DNS {
		v.OnLink = []netip.Addr{ResolverFor(i.Addresses)}
	}
	v.Apart = i.ns != 0 && s.Find(func(o *Interface) bool { return o.ns == i.ns && o.ID != i.ID && !o.Router }) != nil
	return v
}

// Detach removes an interface, whether attached or left by an earlier process. A missing interface is not an error.
func (s *Sandbox) Detach(id string) error {
	old, err := s.detach(id)
	if err != nil {
		return fmt.Errorf("detaching endpoint %q from network %q: %w", id, s.cfg.Network, err)
	}
	if old != nil && old.Handover {
		s.host.restoreResolverRoutes(old.NetNS)
	}
	return nil
}

func (s *Sandbox) detach(id string) (old *Interface, err error) {
	s.work.Lock()
	defer s.work.Unlock()
	if err := s.Disconnect(id); err != nil {
		return nil, err
	}
	old = s.attached[id]
	s.put(id, nil)
	s.forgetLeft(id)
	if old == nil || old.Router {
		s.redirectGateway()
	}
	if _, err := s.guard(s.guardedWith(old)); err != nil {
		s.host.Log.Debug("cannot remove the rules of a port that is gone; will retry",
			"network", s.cfg.Network, "endpoint", id, "error", err)
		s.schedule(func(p *pending) { p.all = true })
	}
	return old, nil
}
