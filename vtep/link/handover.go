//go:build linux

package link

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/osthread"
	"github.com/overlayd/overlayd/vtep/internal/offload"
)

// Offer creates a veth with one end in the sandbox and the other, called v.Interface, in the calling thread's
// namespace. A container runtime then moves that end into a container and configures it. An existing veth with this ID
// is kept, wherever its other end is. If none exists and v.Interface is "", Offer returns ErrNotConnected.
func (s *Sandbox) Offer(v Veth) (out Connected, err error) {
	out.Interface = v.Interface
	if there, err := s.Has(v.ID); there || err != nil {
		return out, err
	}
	if v.Interface == "" {
		return out, ErrNotConnected
	}
	attrs := netlink.LinkAttrs{
		Name: v.Interface, MTU: v.MTU, TxQLen: v.TxQueueLen, NumTxQueues: vethQueues, NumRxQueues: vethQueues,
		HardwareAddr: v.MAC[:], // udev would change a random one
	}
	if err := s.addVeth(attrs, HostEnd(v.ID)); err != nil {
		return out, fmt.Errorf("make interface %q for a container: %w%s", v.Interface, err, privilegeHint(err))
	}
	err = s.Do(func() error { return setAlias(HostEnd(v.ID), endpointMark+v.ID) })
	if err == nil {
		err = setGSOMaxSize(v.Interface, v.GSOMaxSize)
	}
	if err != nil {
		return out, errors.Join(err, s.Disconnect(v.ID))
	}
	_ = offload.SegmentTunnels(v.Interface) // few containers depend on it
	out.Made = true
	return out, nil
}

// IsHere reports whether an offered interface is in the namespace of the calling thread, and so in no container yet.
func IsHere(device, mac string) bool {
	l, err := linkByName(device)
	return err == nil && l.Attrs().HardwareAddr.String() == mac
}

// Given is the configuration that a container runtime has applied to an offered interface.
type Given struct {
	Addresses []netip.Prefix // the subset of the endpoint's addresses that it assigned
	Gateways  []netip.Addr   // next hops of the interface's default routes
}

// Resize updates the MTU, queue length and GSO size of an offered interface. It looks in the network namespace at
// netns, and then in the calling thread's. The error is ErrNotConnected if the veth does not exist.
//
// In netns it also compares the interface with v.Given. Missing configuration sets Connected.Lacks, or is restored if
// v.Again is set. Resize adds any missing routes of v.OnLink.
func (s *Sandbox) Resize(netns string, v Veth) (out Connected, err error) {
	for _, path := range []string{netns, osthread.NetworkPath} {
		c, err := OpenNamespace(path)
		if errors.Is(err, ErrNoNamespace) {
			continue
		}
		if err != nil {
			return out, err
		}
		defer c.Close()
		index, err := s.farEnd(c, v.ID)
		if errors.Is(err, ErrMoved) {
			continue
		}
		if err != nil {
			return out, err
		}
		err = c.Do(func() error {
			l, err := netlink.LinkByIndex(index)
			if err != nil {
				return err
			}
			out.Interface = l.Attrs().Name
			r := repair{}
			r.setMTU(l, v)
			if path == netns {
				r.runtimeConfig(l, v, &out)
			}
			out.Repaired = r.done
			return r.err
		})
		return out, err
	}
	return out, fmt.Errorf("%w than %s: its container is about to start or to end", ErrMoved, netns)
}

// toolMetric is the highest default metric of a route added by a container runtime (IP6_RT_PRIO_USER).
const toolMetric = 1024

// runtimeConfig compares the interface with the runtime's configuration. The first call only records the current state.
func (r *repair) runtimeConfig(l netlink.Link, v Veth, out *Connected) {
	a := l.Attrs()
	out.Given = v.Given
	if a.RawFlags&unix.IFF_UP == 0 {
		out.Down = true
		return
	}
	have, err := listAddresses(nil)
	if err != nil {
		r.fail(fmt.Errorf("device %q: list its addresses: %w", a.Name, err))
		return
	}
	if len(v.Given.Addresses) == 0 {
		for _, p := range v.Addresses {
			if hasAddress(have, l, p) {
				out.Given.Addresses = append(out.Given.Addresses, p)
			}
		}
	}
	routes, err := routesOf(l, unix.RT_TABLE_MAIN)
	if err != nil {
		r.fail(fmt.Errorf("device %q: list its routes: %w", a.Name, err))
		return
	}
	// A runtime adds these routes to at most one interface. Adding them to the others does not count as a repair.
	extra := repair{}
	for _, to := range v.OnLink {
		extra.onLink(l, to, toolMetric+a.Index, v.MTU, routes)
	}
	r.fail(extra.err)

	// The runtime may be changing the interface. So missing configuration is only noted at first, and restored if v.Again is set.
	missing := repair{dryRun: !v.Again}
	missing.runtimeAddresses(l, v, have, routes)
	if err := missing.runtimeGateways(l, v, out); err != nil {
		r.fail(err)
		return
	}
	r.fail(missing.err)
	out.Lacks = missing.dryRun && len(missing.done) > 0
	if !out.Lacks {
		r.done = append(r.done, missing.done...)
	}
}

// runtimeAddresses restores the addresses that the runtime assigned, and the routes to their subnets.
func (r *repair) runtimeAddresses(l netlink.Link, v Veth, have []netlink.Addr, routes []netlink.Route) {
	name := l.Attrs().Name
	for _, p := range v.Given.Addresses {
		if !carries(v.MTU, p.Addr()) || hasElsewhere(have, l, p.Addr()) {
			continue
		}
		present := hasAddress(have, l, p)
		r.do(present, addressOf(p, name), func() error { return AddAddress(name, p) })
		if present { // otherwise adding the address creates the route
			r.subnet(l, p, v.MTU, routes)
		}
	}
}

// runtimeGateways records the next hops of the interface's default routes in out. If the container has no default route in an
// address family, it restores the route that was recorded before.
func (r *repair) runtimeGateways(l netlink.Link, v Veth, out *Connected) error {
	out.Given.Gateways = nil
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		d, err := defaultRoute(family)
		if err != nil {
			return err
		}
		if d != nil { // the runtime may have chosen another interface
			if g, ok := netip.AddrFromSlice(d.Gw); ok && d.LinkIndex == l.Attrs().Index {
				out.Given.Gateways = append(out.Given.Gateways, g.Unmap())
			}
			continue
		}
		for _, g := range v.Given.Gateways {
			if g.Is4() == family.Is4() {
				r.gateway(l, g, 0, false, out) // with the default metric, like the runtime
				out.Given.Gateways = append(out.Given.Gateways, g)
			}
		}
	}
	return nil
}

// ErrMoved means that the container's end of a veth is in another namespace.
var ErrMoved = errors.New("the interface is in another network namespace")

// farEnd returns the index in c of the container end of a veth. The error is ErrNotConnected if the veth does not
// exist, and ErrMoved if that end is in another namespace.
func (s *Sandbox) farEnd(c *Namespace, id string) (index int, err error) {
	err = s.Do(func() error {
		l, err := linkByName(HostEnd(id))
		if errors.Is(err, errNoDevice) {
			return ErrNotConnected
		}
		if err != nil {
			return err
		}
		// An interface index is unique only within a namespace, so compare the nsid too.
		c.mu.RLock()
		defer c.mu.RUnlock()
		number, err := netlink.GetNetNsIdByFd(c.fd)
		if err != nil {
			return fmt.Errorf("read the nsid of network namespace %s: %w", c.path, err)
		}
		if l.Attrs().NetNsID != number || number < 0 || l.Attrs().ParentIndex <= 0 {
			return ErrMoved
		}
		index = l.Attrs().ParentIndex
		return nil
	})
	return index, err
}

// setGSOMaxSize is SetGSOMaxSize, but ignores a zero or unsupported size.
func setGSOMaxSize(device string, size int) error {
	if size == 0 {
		return nil
	}
	if err := SetGSOMaxSize(device, size); !errors.Is(err, ErrNoGSOMaxSize) {
		return err
	}
	return nil
}
