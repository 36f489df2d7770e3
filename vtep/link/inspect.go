//go:build linux

package link

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/kernel/holders"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// Inside is the present state of a container's end of a veth.
type Inside struct {
	Interface string
	Up        bool
	Master    string // a bridge or bond of the container that the interface is a port of; "" = none
	MAC       addr.MAC
	MTU       int
	Addresses []netip.Addr
}

// Look returns the state of the container's end of the veth with this ID. The error wraps ErrNotConnected if there is
// none, and ErrMoved if it is in another network namespace than c.
func (s *Sandbox) Look(c *Namespace, id string) (Inside, error) {
	index, err := s.farEnd(c, id)
	if err != nil {
		return Inside{}, err
	}
	return c.Look(index)
}

// Look returns the state of the interface with this index.
func (c *Namespace) Look(index int) (out Inside, err error) {
	err = c.Do(func() error {
		l, err := netlink.LinkByIndex(index)
		if err != nil {
			return fmt.Errorf("find the container's interface, index %d: %w", index, err)
		}
		a := l.Attrs()
		out.Interface, out.Up, out.MTU = a.Name, a.RawFlags&unix.IFF_UP != 0, a.MTU
		if len(a.HardwareAddr) == len(out.MAC) {
			out.MAC = addr.MAC(a.HardwareAddr)
		}
		if a.MasterIndex != 0 {
			out.Master = "another device"
			if m, err := netlink.LinkByIndex(a.MasterIndex); err == nil {
				out.Master = m.Attrs().Name
			}
		}
		all, err := listAddresses(l)
		for _, have := range all {
			if ip, ok := netip.AddrFromSlice(have.IP); ok {
				out.Addresses = append(out.Addresses, ip.Unmap())
			}
		}
		return err
	})
	return out, err
}

// PortState returns why a bridge port of the sandbox cannot forward, or "" if it can.
func (s *Sandbox) PortState(device string) (why string, err error) {
	err = s.Do(func() error {
		l, err := linkByName(device)
		switch {
		case errors.Is(err, errNoDevice):
			why = "it is gone"
		case err != nil:
			return err
		case l.Attrs().RawFlags&unix.IFF_UP == 0:
			why = "it is down"
		case l.Attrs().MasterIndex == 0:
			why = "it is not a port of the bridge"
		}
		return nil
	})
	return why, err
}

// Way is the result of a route and neighbour lookup in a network namespace.
type Way struct {
	Device  string
	Src     netip.Addr // the source address that the kernel chooses
	NextHop netip.Addr // the gateway, or the destination if it is on-link
	MTU     int        // of the route, or else of the device
	Here    bool       // the destination is a local address
	MAC     addr.MAC   // of NextHop, from the neighbour table; zero = unresolved
	Stated  bool       // the neighbour entry is static
}

// WayTo looks up the route to dst, from src unless that is the zero Addr. The error wraps the kernel's errno, such as
// ENETUNREACH, or EINVAL for a blackhole route.
func (c *Namespace) WayTo(src, dst netip.Addr) (Way, error) {
	var w Way
	err := c.Do(func() error {
		r, err := route.Get(route.Query{Src: src, Dst: dst})
		if err != nil {
			return err
		}
		l, err := netlink.LinkByIndex(r.Index)
		if err != nil {
			return fmt.Errorf("look up its device, index %d: %w", r.Index, err)
		}
		w = Way{Device: l.Attrs().Name, MTU: l.Attrs().MTU, Here: r.Type == unix.RTN_LOCAL}
		if r.MTU > 0 {
			w.MTU = min(w.MTU, r.MTU)
		}
		w.Src = cmp.Or(src, r.Src.Unmap())
		w.NextHop = cmp.Or(r.Router().Unmap(), dst)
		return w.neighbor(r.Index)
	})
	if err != nil {
		return Way{}, fmt.Errorf("find the route to %v: %w", dst, err)
	}
	return w, nil
}

// neighbor fills in the next hop's MAC address from the neighbour table.
func (w *Way) neighbor(device int) error {
	all, err := nldump.Neighbors(device, familyOf(w.NextHop))
	if err != nil {
		return fmt.Errorf("list the neighbour table: %w", err)
	}
	const known = netlink.NUD_PERMANENT | netlink.NUD_NOARP | netlink.NUD_REACHABLE |
		netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE
	for _, n := range all {
		if n.IP.Equal(net.IP(w.NextHop.AsSlice())) && n.State&known != 0 && len(n.HardwareAddr) == len(w.MAC) {
			w.MAC, w.Stated = addr.MAC(n.HardwareAddr), n.State&(netlink.NUD_PERMANENT|netlink.NUD_NOARP) != 0
		}
	}
	return nil
}

// Listens reports whether a socket of the namespace accepts packets to a port of one of its addresses.
func (c *Namespace) Listens(udp bool, at netip.AddrPort) (is bool, err error) {
	err = c.Do(func() error {
		is = holders.Bound(protocolOf(udp), at)
		return nil
	})
	return is, err
}

// Filters reports whether rp_filter drops packets from src that arrive on device, because the reverse route is missing
// or uses another device.
func (c *Namespace) Filters(device string, src netip.Addr, back Way, noWay error) (is bool, err error) {
	if !src.Is4() {
		return false, nil
	}
	err = c.Do(func() error {
		level := 0 // the larger of the two values counts
		for _, name := range []string{"all", device} {
			value, err := sysctl.Read("net/ipv4/conf/" + name + "/rp_filter")
			if err != nil {
				return fmt.Errorf("read rp_filter: %w", err)
			}
			n, _ := strconv.Atoi(value)
			level = max(level, n)
		}
		const strict = 1
		is = level > 0 && noWay != nil || level == strict && back.Device != device
		return nil
	})
	return is, err
}
