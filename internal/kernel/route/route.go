//go:build linux

package route

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/rtnl"
)

// Flow describes the packets to look up.
type Flow struct {
	Src  netip.Addr // the zero Addr leaves the choice to the kernel
	Dst  netip.Addr // its zone names the outgoing device
	Port uint16     // destination port of UDP; 0 = ask by addresses alone

	mark uint32
}

// Route is how the kernel sends a Flow.
type Route struct {
	Src     netip.Addr // the Flow's source, or else the kernel's choice
	Device  string
	Index   int  // of the device
	Gateway bool // the packets pass a router
	// MTU is the smaller of the device MTU and the configured route MTU, in bytes. It ignores MTUs learned from ICMP,
	// which can be spoofed.
	MTU int
}

// Lookup asks the kernel for a route. The error names the addresses and wraps the kernel's answer, such as ENETUNREACH.
func Lookup(f Flow) (Route, error) {
	f.Src, f.Dst = f.Src.Unmap(), f.Dst.Unmap()
	r, err := lookup(f)
	switch {
	case err == nil:
		return r, nil
	case f.Src.IsValid():
		return Route{}, fmt.Errorf("find the route to %v from %v: %w%s", f.Dst, f.Src, err, hint(err))
	}
	return Route{}, fmt.Errorf("find the route to %v: %w%s", f.Dst, err, hint(err))
}

// Among returns the route of datagrams to a UDP port from a host whose sockets are bound to the addresses locals. The source is
// the kernel's choice if that is one of them and has a route, or else the first one that has a route.
func Among(locals []netip.Addr, dst netip.Addr, port uint16) (Route, error) {
	dst = dst.Unmap()
	unbound, err := Lookup(Flow{Dst: dst, Port: port}) // may fail where only a rule for a source leads to a route
	sources := slices.DeleteFunc(slices.Clone(locals), func(a netip.Addr) bool { return a.Is4() != dst.Is4() })
	if len(sources) == 0 {
		return Route{}, cmp.Or(err, fmt.Errorf("this host has no %s address in its underlay", family(dst)))
	}
	if i := slices.Index(sources, unbound.Src); i > 0 {
		sources = slices.Insert(slices.Delete(sources, i, i+1), 0, unbound.Src)
	}
	var first error
	for _, src := range sources {
		// Repeat the lookup for the kernel's choice too, because source rules did not apply to the unbound lookup.
		r, err := Lookup(Flow{Src: src, Dst: dst, Port: port})
		if err == nil {
			return r, nil
		}
		first = cmp.Or(first, err)
	}
	return Route{}, cmp.Or(err, first)
}

func lookup(f Flow) (Route, error) {
	if !f.Dst.IsValid() || f.Dst.IsUnspecified() || f.Dst.IsMulticast() {
		return Route{}, errors.New("not the address of one host: give the peer's unicast address")
	}
	if f.Src.IsValid() && f.Src.Is4() != f.Dst.Is4() {
		return Route{}, errors.New("the addresses are of different families")
	}
	device := 0
	if zone := f.Dst.Zone(); zone != "" {
		l, err := netlink.LinkByName(zone)
		if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
			return Route{}, fmt.Errorf("device %q: no such device: see `ip link` for the names", zone)
		}
		if err != nil {
			return Route{}, fmt.Errorf("look up the device %q: %w", zone, err)
		}
		device = l.Attrs().Index
	}
	c := new(rtnl.Conn)
	defer c.Close()
	r, err := ask(c, f, device, 0)
	if err != nil {
		return Route{}, err
	}
	l, err := netlink.LinkByIndex(r.Index)
	if err != nil {
		return Route{}, fmt.Errorf("look up its device, index %d: %w", r.Index, err)
	}
	r.Src, r.Device = cmp.Or(f.Src, r.Src), l.Attrs().Name
	if !r.Src.IsValid() {
		return Route{}, fmt.Errorf("device %q has no %s address to send from", r.Device, family(f.Dst))
	}
	limited := r.MTU > 0
	r.MTU = l.Attrs().MTU
	if limited {
		// The FIB entry excludes learned MTUs. If the kernel does not support this query, assume no limit.
		if entry, err := ask(c, f, device, unix.RTM_F_FIB_MATCH); err == nil && entry.MTU > 0 {
			r.MTU = min(r.MTU, entry.MTU)
		}
	}
	return r, nil
}

// query sends one route query and returns the reply. Package netlink cannot query by protocol and port.
func query(c *rtnl.Conn, f Flow, device int, flags uint32) ([]byte, error) {
	msg := &nl.RtMsg{RtMsg: unix.RtMsg{Family: unix.AF_INET6, Dst_len: uint8(f.Dst.BitLen()), Src_len: uint8(f.Src.BitLen()), Flags: flags}}
	if f.Dst.Is4() {
		msg.Family = unix.AF_INET
	}
	req := nl.NewNetlinkRequest(unix.RTM_GETROUTE, 0)
	req.AddData(msg)
	req.AddData(nl.NewRtAttr(unix.RTA_DST, f.Dst.AsSlice()))
	if f.Src.IsValid() {
		req.AddData(nl.NewRtAttr(unix.RTA_SRC, f.Src.AsSlice()))
	}
	if f.Port != 0 {
		req.AddData(nl.NewRtAttr(unix.RTA_IP_PROTO, []byte{unix.IPPROTO_UDP}))
		req.AddData(nl.NewRtAttr(unix.RTA_DPORT, binary.BigEndian.AppendUint16(nil, f.Port)))
	}
	if f.mark != 0 {
		req.AddData(nl.NewRtAttr(unix.RTA_MARK, nl.Uint32Attr(f.mark)))
	}
	if device != 0 {
		req.AddData(nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(device))))
	}
	reply, err := c.Get(req)
	if err != nil || len(reply) == 0 {
		return nil, cmp.Or[error](err, unix.ENETUNREACH)
	}
	return reply, nil
}

// ask parses the reply to a query. The result has no Device, and an MTU only if the route has one.
func ask(c *rtnl.Conn, f Flow, device int, flags uint32) (r Route, err error) {
	reply, err := query(c, f, device, flags)
	if err != nil {
		return r, err
	}
	attrs, err := nl.ParseRouteAttr(reply[unix.SizeofRtMsg:])
	for _, a := range attrs {
		switch a.Attr.Type &^ unix.NLA_F_NESTED {
		case unix.RTA_OIF:
			r.Index = int(binary.NativeEndian.Uint32(a.Value))
		case unix.RTA_PREFSRC:
			r.Src, _ = netip.AddrFromSlice(a.Value)
		case unix.RTA_GATEWAY, unix.RTA_VIA:
			r.Gateway = true
		case unix.RTA_METRICS:
			metrics, err := nl.ParseRouteAttrAsMap(a.Value)
			if err != nil {
				return r, err
			}
			if m, ok := metrics[unix.RTAX_MTU]; ok {
				r.MTU = int(binary.NativeEndian.Uint32(m.Value))
			}
		}
	}
	return r, err
}

func family(a netip.Addr) string {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// hint suggests a fix for a failed route lookup.
func hint(err error) string {
	switch {
	case errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EHOSTUNREACH):
		return ": add a route to it, or correct the address"
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EINVAL):
		// Routes of the types prohibit and blackhole answer with these.
		return ": a route or rule forbids it: see `ip route get`"
	default:
		return ""
	}
}
