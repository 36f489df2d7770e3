//go:build linux

package link

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Offer makes a veth with one end in the sandbox and the other, called v.Interface, in the namespace of the calling
// thread. A container tool then moves that end into a container, and sets its name and addresses. A veth of this ID
// that exists already is kept, wherever its other end is. If v.Interface is "", Offer makes none, and returns
// ErrNotConnected if there is none.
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
	out.Made = true
	return out, nil
}

// IsHere reports whether an offered interface is in the namespace of the calling thread, and so in no container yet.
func IsHere(device, mac string) bool {
	l, err := linkByName(device)
	return err == nil && l.Attrs().HardwareAddr.String() == mac
}

// Given is what a container tool has set on an offered interface.
type Given struct {
	Addresses []netip.Prefix // of those that the endpoint has
	Gateways  []netip.Addr   // of default routes by the interface
}

// Resize updates the MTU and the other sizes of an offered interface: in the network namespace with the path netns
// or, while no tool has moved it there, in that of the calling thread. The error is ErrNotConnected if there is no
// such veth.
//
// In netns it also compares the interface with v.Given. If something is missing, it sets Connected.Lacks, and with
// v.Again it restores it. It adds the routes of v.OnLink that the tool has not added.
func (s *Sandbox) Resize(netns string, v Veth) (out Connected, err error) {
	for _, path := range []string{netns, threadNamespace} {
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
			if r.setMTU(l, v); path == netns {
				r.given(l, v, &out)
			}
			out.Repaired = r.done
			return r.err
		})
		return out, err
	}
	return out, fmt.Errorf("%w than %s: its container is about to start or to end", ErrMoved, netns)
}

// toolMetric is the highest metric that the kernel gives to a route for which a tool names none (IP6_RT_PRIO_USER).
const toolMetric = 1024

// given compares the interface with what a tool has set on it. The first time it only notes the present state.
func (r *repair) given(l netlink.Link, v Veth, out *Connected) {
	a := l.Attrs()
	if out.Given = v.Given; a.RawFlags&unix.IFF_UP == 0 {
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
	// A tool adds these routes to one interface at most. Adding them to the others is no repair.
	extra := repair{}
	for _, to := range v.OnLink {
		extra.onLink(l, to, toolMetric+a.Index, v.MTU, routes)
	}
	r.fail(extra.err)
	lacks := repair{look: !v.Again}
	for _, p := range v.Given.Addresses {
		if !carries(v.MTU, p.Addr()) || hasElsewhere(have, l, p.Addr()) {
			continue
		}
		is := hasAddress(have, l, p)
		lacks.do(is, addressOf(p, a.Name), func() error { return AddAddress(a.Name, p) })
		if is { // or else the kernel makes the route with it
			lacks.subnet(l, p, v.MTU, routes)
		}
	}
	out.Given.Gateways = nil
	for _, family := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		d, err := defaultRoute(family)
		if err != nil {
			r.fail(err)
			return
		}
		if d != nil { // by another interface, if the tool has chosen that
			if g, ok := netip.AddrFromSlice(d.Gw); ok && d.LinkIndex == a.Index {
				out.Given.Gateways = append(out.Given.Gateways, g.Unmap())
			}
			continue
		}
		for _, g := range v.Given.Gateways {
			if g.Is4() == family.Is4() {
				lacks.gateway(l, g, 0, false, out) // with the metric that a tool gives it
				out.Given.Gateways = append(out.Given.Gateways, g)
			}
		}
	}
	r.fail(lacks.err)
	if out.Lacks = lacks.look && len(lacks.done) > 0; !out.Lacks {
		r.done = append(r.done, lacks.done...)
	}
}

// ErrMoved means that the container's end of a veth is in another namespace.
var ErrMoved = errors.New("the interface is in another network namespace")

// farEnd returns the index in c of the interface whose other end is in the sandbox. It is ErrNotConnected if there is no
// such veth, and ErrMoved if it leads to another namespace.
func (s *Sandbox) farEnd(c *Namespace, id string) (index int, err error) {
	err = s.Do(func() error {
		l, err := linkByName(HostEnd(id))
		if errors.Is(err, errNoDevice) {
			return ErrNotConnected
		}
		if err != nil {
			return err
		}
		// Numbers of devices mean nothing in another namespace, so that it takes the number of that, too.
		c.mu.RLock()
		defer c.mu.RUnlock()
		number, err := netlink.GetNetNsIdByFd(c.fd)
		if err != nil {
			return fmt.Errorf("number network namespace %s: %w", c.path, err)
		}
		if l.Attrs().NetNsID != number || number < 0 || l.Attrs().ParentIndex <= 0 {
			return ErrMoved
		}
		index = l.Attrs().ParentIndex
		return nil
	})
	return index, err
}

// setGSOMaxSize sets the size where it is known and can be set.
func setGSOMaxSize(device string, size int) error {
	if size == 0 {
		return nil
	}
	if err := SetGSOMaxSize(device, size); !errors.Is(err, ErrNoGSOMaxSize) {
		return err
	}
	return nil
}
