package uplink

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overlayd/overlayd/internal/kernel/netdev"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
)

// link identifies an interface across renames and reboots.
type link struct {
	Name      string         `json:"name"`
	Kind      string         `json:"kind"` // as in `ip -d link`; "device" = a NIC
	Tunnel    bool           `json:"tunnel,omitempty"`
	MAC       string         `json:"mac,omitempty"`
	Addresses []netip.Prefix `json:"addresses"`
	Learned   bool           `json:"learned,omitempty"` // it leads to a node, but had no address of this node
}

const kindLoopback = "loopback"

// carries reports whether packets can leave by the interface. The others only hold addresses.
func (l *link) carries() bool { return l.Kind != kindLoopback && l.Kind != "dummy" }

func (l *link) has(a netip.Addr) bool {
	return slices.ContainsFunc(l.Addresses, func(p netip.Prefix) bool { return p.Addr() == a })
}

// onLink reports whether an address is in one of the interface's subnets.
func (l *link) onLink(a netip.Addr) bool {
	return slices.ContainsFunc(l.Addresses, func(p netip.Prefix) bool { return p.Contains(a) })
}

// tunnelKind returns the kind of a tunnel, and "" for other interfaces.
func (l *link) tunnelKind() string {
	if l.Tunnel {
		return l.Kind
	}
	return ""
}

// device is an interface that exists now.
type device struct {
	link
	index, master int
	down          bool // the interface is down or has no carrier
}

// host is a snapshot of the interfaces, with access to the routes.
type host struct {
	devices []*device
	// match returns the interface and the route by which a datagram leaves. The index is 0 if there is no route.
	match func(src, dst netip.Addr) (index int, to route.Key)
	// by returns the best route of a datagram among those of one interface.
	by func(src, dst netip.Addr, index int) (route.Alternative, bool)
	// routes lists routes by destination. A router has a million, so the callers avoid it.
	routes func(wanted func(netip.Prefix) bool) []route.Entry
}

func (h *host) find(is func(*device) bool) *device {
	if i := slices.IndexFunc(h.devices, is); i >= 0 {
		return h.devices[i]
	}
	return nil
}

func (h *host) named(name string) *device {
	return h.find(func(d *device) bool { return d.Name == name })
}

func (h *host) at(index int) *device { return h.find(func(d *device) bool { return d.index == index }) }

// holding returns the interface that has an address, or nil.
func (h *host) holding(a netip.Addr) *device {
	return h.find(func(d *device) bool { return d.has(a) || a.IsLoopback() && d.Kind == kindLoopback })
}

// vrfOf returns the VRF that an interface is in, or that it is itself. It returns nil for the default VRF, and if d is nil.
func (h *host) vrfOf(d *device) *device {
	if d == nil {
		return nil
	}
	return h.find(func(v *device) bool { return v.Kind == "vrf" && (v == d || v.index == d.master) })
}

// towards returns the interface and the route by which a datagram leaves, or nil. src may be the zero Addr.
func (h *host) towards(src, dst netip.Addr) (*device, route.Key) {
	index, to := h.match(src, dst)
	return h.at(index), to
}

// defaults returns the interfaces that have a default route, with the destination of each such route.
func (h *host) defaults() map[*device][]netip.Prefix {
	all := map[*device][]netip.Prefix{}
	for _, e := range h.routes(route.IsDefault) {
		for _, hop := range e.Hops {
			if d := h.at(hop.Index); d != nil {
				all[d] = append(all[d], e.Dst)
			}
		}
	}
	return all
}

// inspect calls use with a snapshot of this host. port is the VXLAN port, which routing rules may match. After an error the
// caller must discard what use has computed.
func inspect(port uint16, use func(*host)) (failed error) {
	links, err := netdev.List()
	if err != nil {
		return fmt.Errorf("list the interfaces: %w", err)
	}
	if err := netdev.ReadAddresses(links); err != nil {
		return fmt.Errorf("list the addresses: %w", err)
	}
	var conn rtnl.Conn
	defer conn.Close()
	type result struct {
		index int
		to    route.Key
	}
	matched := map[route.Flow]result{} // several steps ask for the route to each node
	h := &host{
		match: func(src, dst netip.Addr) (int, route.Key) {
			flow := route.Flow{Src: src, Dst: dst, Port: port}
			r, known := matched[flow]
			if !known {
				if index, to, err := route.Match(&conn, flow); err == nil {
					r = result{index, to}
				}
				matched[flow] = r
			}
			return r.index, r.to
		},
		by: func(src, dst netip.Addr, index int) (route.Alternative, bool) {
			return route.By(route.Flow{Src: src, Dst: dst, Port: port}, index)
		},
		routes: func(wanted func(netip.Prefix) bool) []route.Entry {
			entries, err := route.Entries(wanted)
			failed = errors.Join(failed, err)
			return entries
		},
	}
	for _, l := range links {
		if !strings.HasPrefix(l.Name, ruleset.DevicePrefix) { // gateway interfaces lead into the overlay
			h.devices = append(h.devices, &device{link: newLink(l), index: l.Index, master: l.Master, down: !l.Running})
		}
	}
	use(h)
	return failed
}

// newLink returns what is stored of an interface.
func newLink(d netdev.Device) link {
	l := link{Name: d.Name, Kind: d.Kind, Tunnel: isTunnel(d), MAC: d.MAC.String()}
	if d.Loopback {
		l.Kind = kindLoopback
	}
	for _, p := range d.Addresses {
		if p.Addr().Is4() || !p.Addr().IsLinkLocalUnicast() {
			l.Addresses = append(l.Addresses, p)
		}
	}
	return l
}

// isTunnel reports whether an interface may be a VPN's.
func isTunnel(d netdev.Device) bool {
	return !slices.Contains([]string{"ether", "infiniband", "loopback"}, d.LinkType) ||
		slices.Contains([]string{"tuntap", "tun", "gretap", "ip6gretap", "vxlan", "geneve", "macsec"}, d.Kind)
}
