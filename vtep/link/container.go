//go:build linux

package link

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
	"github.com/overlayd/overlayd/vtep/internal/offload"
)

// configure reconciles the container interface with this index in the thread's namespace, and records the repairs in
// out. It writes nothing if the state is correct, so it does not retrigger a watch of the namespace. An interface that
// is down stays down unless up is set.
func configure(index int, v Veth, up bool, out *Connected) error {
	l, err := netlink.LinkByIndex(index)
	if err != nil {
		return fmt.Errorf("find the container's interface, index %d: %w", index, err)
	}
	r := repair{}
	out.Lowered = v.Lowered
	if v.Router { // the rules of the host match its name, which a master would hide
		r.standalone(l)
		l, err = r.name(l, v.Interface)
		if err != nil {
			return err
		}
	}
	out.Interface = l.Attrs().Name
	if v.Interface != "" && v.Interface != out.Interface {
		out.note("the interface is called %s", out.Interface)
	}
	r.setMTU(l, v)
	if out.Made {
		_ = offload.SegmentTunnels(out.Interface) // few containers depend on it
	}
	if out.Made && !v.Router {
		_ = SetUp("lo") // a container reaches its own addresses by it; the overlay does not depend on it
	}
	if v.Router {
		r.fail(prepareGateway(l, v.ID, v.HostOnly))
	}
	if v.Proxy {
		r.fail(sysctl.EnsureAll(out.Interface, proxySettings...))
	}
	switch {
	case l.Attrs().MasterIndex != 0 && !out.Made && !v.Router:
		out.Aside = true // a bridge or a bond of the container now has its MAC and addresses
	case l.Attrs().RawFlags&unix.IFF_UP == 0 && !up:
		out.Aside, out.Down = true, true
	default:
		r.identify(l, v, out)
	}
	if !out.Made {
		out.Repaired = r.done
	}
	return r.err
}

// proxySettings turn on proxy ARP for the containers that the host reaches through other interfaces.
var proxySettings = []sysctl.Setting{
	{Name: "net/ipv4/conf/%s/forwarding", Value: "1"}, // proxy ARP requires forwarding
	{Name: "net/ipv4/conf/%s/proxy_arp", Value: "1"},
	{Name: "net/ipv4/conf/%s/arp_announce", Value: "2"}, // other hosts know only its address on the network
	{Name: "net/ipv4/neigh/%s/proxy_delay", Value: "0"}, // the default delays replies by up to 0.8 s
}

// rename sets a device down and renames it.
func rename(l netlink.Link, name string) error {
	err := netlink.LinkSetDown(l)
	if err == nil {
		err = netlink.LinkSetName(l, name)
	}
	if err != nil {
		return fmt.Errorf("device %q: rename it to %s: %w", l.Attrs().Name, name, err)
	}
	return nil
}

// setMTU sets the MTU of a container's interface, with its queue length and GSO size.
func (r *repair) setMTU(l netlink.Link, v Veth) {
	a := l.Attrs()
	r.do(a.MTU == v.MTU, "MTU of "+a.Name, func() error { return SetMTU(a.Name, v.MTU) })
	r.do(v.TxQueueLen == 0 || a.TxQLen == v.TxQueueLen, "queue length of "+a.Name, func() error {
		return SetTxQueueLen(a.Name, v.TxQueueLen)
	})
	if a.GSOMaxSize != uint32(v.GSOMaxSize) {
		r.fail(setGSOMaxSize(a.Name, v.GSOMaxSize)) // not counted as a repair: some kernels ignore it
	}
}

// identify gives the interface its MAC, addresses and routes on the network.
func (r *repair) identify(l netlink.Link, v Veth, out *Connected) {
	a := l.Attrs()
	r.do(a.HardwareAddr.String() == v.MAC.String(), "MAC of "+a.Name, func() error { return SetMAC(a.Name, v.MAC) })
	r.do(a.RawFlags&unix.IFF_NOARP == 0, "ARP of "+a.Name, func() error { return netlink.LinkSetARPOn(l) })
	r.ownAddresses(l, v, out.Made)
	r.do(a.RawFlags&unix.IFF_UP != 0, a.Name+" being up", func() error { return SetUp(a.Name) })
	if r.err != nil {
		return
	}
	routes, err := routesOf(l, unix.RT_TABLE_MAIN)
	if err != nil {
		r.fail(fmt.Errorf("device %q: list its routes: %w", a.Name, err))
		return
	}
	for _, p := range v.Addresses {
		r.subnet(l, p, v.MTU, routes)
	}
	usable := slices.DeleteFunc(slices.Clone(v.Gateways), func(g netip.Addr) bool { return !carries(v.MTU, g) })
	r.defaultRoutes(l, v, usable, routes, out)
	for _, to := range v.OnLink {
		r.onLink(l, to, l.Attrs().Index, v.MTU, routes)
	}
	if v.Apart {
		r.routeBySource(l, v)
	}
	if r.err == nil {
		out.Lowered, r.err = fitRoutes(l, v.MTU, v.Lowered)
	}
}

// ownAddresses assigns the interface's addresses. It skips IPv6 addresses while the MTU is too small for IPv6.
func (r *repair) ownAddresses(l netlink.Link, v Veth, made bool) {
	name := l.Attrs().Name
	conf := "net/ipv6/conf/" + name + "/"
	// overlayd sets the routes. The link-local address follows from the MAC, as other hosts expect.
	r.fail(sysctl.EnsureAll("",
		sysctl.Setting{Name: conf + "accept_ra", Value: "0"},
		sysctl.Setting{Name: conf + "addr_gen_mode", Value: "0"}))
	have, err := nldump.Retry(func() ([]netlink.Addr, error) { return addressesOf(l) })
	if err == nil && !made && slices.ContainsFunc(v.Addresses, func(p netip.Prefix) bool { return !hasAddress(have, l, p) }) {
		have, err = listAddresses(nil)
	}
	if err != nil {
		r.fail(fmt.Errorf("device %q: list its addresses: %w", name, err))
		return
	}
	for _, p := range v.Addresses {
		if !carries(v.MTU, p.Addr()) {
			continue
		}
		if p.Addr().Is6() { // a container that was started without IPv6 has it turned off
			r.fail(sysctl.Ensure(conf+"disable_ipv6", "0"))
		}
		// The container may have moved the address to another device, such as a macvlan on top.
		present := hasAddress(have, l, p) || !made && hasElsewhere(have, l, p.Addr())
		r.do(present, addressOf(p, name), func() error { return AddAddress(name, p) })
	}
	isOwn := func(a netlink.Addr) bool {
		return a.LinkIndex == l.Attrs().Index && a.IP.To4() == nil && a.IP.IsLinkLocalUnicast()
	}
	if !made && slices.ContainsFunc(v.Addresses, func(p netip.Prefix) bool { return p.Addr().Is6() && carries(v.MTU, p.Addr()) }) {
		// The kernel generates the link-local address only when the interface comes up.
		r.do(slices.ContainsFunc(have, isOwn), addressOf(linkLocal(v.MAC), name), func() error {
			return AddAddress(name, linkLocal(v.MAC))
		})
	}
}

// linkLocal derives the link-local address from a MAC (RFC 4291, appendix A).
func linkLocal(m addr.MAC) netip.Prefix {
	const local, bits = 2, 64
	address := [16]byte{0: 0xfe, 1: 0x80, 8: m[0] ^ local, 9: m[1], 10: m[2], 11: 0xff, 12: 0xfe, 13: m[3], 14: m[4], 15: m[5]}
	return netip.PrefixFrom(netip.AddrFrom16(address), bits)
}

func addressOf(p netip.Prefix, name string) string { return fmt.Sprintf("address %v of %s", p, name) }

func hasAddress(all []netlink.Addr, l netlink.Link, p netip.Prefix) bool {
	return slices.ContainsFunc(all, func(a netlink.Addr) bool {
		bits, _ := a.Mask.Size()
		return a.LinkIndex == l.Attrs().Index && bits == p.Bits() && a.IP.Equal(p.Addr().AsSlice())
	})
}

func hasElsewhere(all []netlink.Addr, l netlink.Link, ip netip.Addr) bool {
	return slices.ContainsFunc(all, func(a netlink.Addr) bool {
		return a.LinkIndex != l.Attrs().Index && a.IP.Equal(ip.AsSlice())
	})
}

// subnet restores the connected route of an address if it was removed.
func (r *repair) subnet(l netlink.Link, p netip.Prefix, size int, routes []netlink.Route) {
	if p.IsSingleIP() || !carries(size, p.Addr()) {
		return
	}
	name := l.Attrs().Name
	r.do(hasRouteTo(routes, p.Masked()), fmt.Sprintf("route to %v by %s", p.Masked(), name), func() error {
		route := &netlink.Route{LinkIndex: l.Attrs().Index, Dst: netOf(p.Masked()), Protocol: unix.RTPROT_KERNEL}
		if p.Addr().Is4() {
			route.Scope, route.Src = netlink.SCOPE_LINK, p.Addr().AsSlice()
		} else {
			const metric = 256 // the kernel's metric for connected IPv6 routes
			route.Priority = metric
		}
		// Another interface may have a route to the same subnet.
		if err := netlink.RouteAppend(route); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("device %q: add a route to %v: %w", name, p.Masked(), err)
		}
		return nil
	})
}

func netOf(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// hasRouteTo reports whether one of the routes has exactly the destination p.
func hasRouteTo(routes []netlink.Route, p netip.Prefix) bool {
	return slices.ContainsFunc(routes, func(r netlink.Route) bool {
		key, ok := keyOf(&r)
		return ok && key.dst == p
	})
}

// onLink adds an on-link host route. A container may have one per interface, with different metrics. The kernel uses
// the first whose interface is up.
func (r *repair) onLink(l netlink.Link, to netip.Addr, metric, size int, routes []netlink.Route) {
	if !carries(size, to) {
		return
	}
	p := netip.PrefixFrom(to, to.BitLen())
	r.do(hasRouteTo(routes, p), fmt.Sprintf("route to %v by %s", to, l.Attrs().Name), func() error {
		err := netlink.RouteReplace(&netlink.Route{
			LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Priority: metric, Dst: netOf(p),
		})
		if err != nil {
			return fmt.Errorf("device %q: add a route to %v: %w", l.Attrs().Name, to, err)
		}
		return nil
	})
}
