package hostaddr

import (
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/route"
)

// Server is an address that a host has to reach.
type Server struct {
	Address netip.Addr
	Role    string // such as "DNS server (/etc/resolv.conf)"
}

// Host is the part of the address space that a host uses.
type Host struct {
	Servers []Server
	Routes  []netip.Prefix // IPv4 only, of all routing tables; they include the host's own addresses
}

// Surveyor is a host that can tell which addresses it uses.
type Surveyor interface {
	Servers() []Server
	Survey() Host
}

// Local surveys the host of this process. What cannot be read is left out.
type Local struct {
	root string // file system root; "" = /
}

// resolverFiles name the host's DNS servers. If the first one names a stub on the loopback address, the others have the
// servers behind it: those of systemd-resolved, NetworkManager and dnsmasq.
func resolverFiles() []string {
	return []string{
		"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf", "/run/NetworkManager/no-stub-resolv.conf", "/run/dnsmasq/resolv.conf",
	}
}

// Servers returns the host's DNS servers and the gateways of its default routes. Unlike Survey, it keeps no other routes,
// of which a router may have a million.
func (l Local) Servers() []Server { return l.survey(false).Servers }

// Survey returns the host's DNS servers, gateways and routes.
func (l Local) Survey() Host { return l.survey(true) }

func (l Local) survey(allRoutes bool) (h Host) {
	seen := map[netip.Addr]bool{}
	add := func(a netip.Addr, role string) {
		a = a.Unmap()
		if a.IsGlobalUnicast() && !seen[a] {
			seen[a] = true
			h.Servers = append(h.Servers, Server{a, role})
		}
	}
	for _, file := range resolverFiles() {
		text, _ := os.ReadFile(l.root + file) // most hosts lack most of them
		for _, a := range nameservers(string(text)) {
			add(a, "DNS server ("+file+")")
		}
	}
	own := gatewayInterfaces(allRoutes)
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		_ = netlink.RouteListFilteredIter(family, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			to := route.Destination(&r)
			specific := !route.IsDefault(to)
			if specific && !allRoutes || own(r.LinkIndex) {
				return true
			}
			for _, hop := range append(slices.Clone(r.MultiPath), &netlink.NexthopInfo{Gw: r.Gw}) {
				if a, ok := netip.AddrFromSlice(hop.Gw); ok {
					add(a, "gateway")
				}
			}
			if specific && to.Addr().Is4() && r.Type != unix.RTN_UNREACHABLE && r.Type != unix.RTN_BLACKHOLE && r.Type != unix.RTN_PROHIBIT && r.Type != unix.RTN_THROW {
				h.Routes = append(h.Routes, to)
			}
			return true
		})
	}
	return h
}

// gatewayInterfaces returns a predicate that matches the indexes of the host's gateway interfaces. If many is set, it lists all
// devices once instead of looking up each one.
func gatewayInterfaces(many bool) func(index int) bool {
	own := func(l netlink.Link) bool { return strings.HasPrefix(l.Attrs().Name, ruleset.DevicePrefix) }
	if !many {
		return func(index int) bool {
			l, err := netlink.LinkByIndex(index)
			return err == nil && own(l)
		}
	}
	all := map[int]bool{}
	links, _ := netlink.LinkList()
	for _, l := range links {
		all[l.Attrs().Index] = own(l)
	}
	return func(index int) bool { return all[index] }
}

// nameservers returns the addresses in the nameserver lines of a resolv.conf(5). Unlike the C library it reads all of
// them, since a stub resolver uses more than three.
func nameservers(text string) (out []netip.Addr) {
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == "nameserver" {
			if a, err := netip.ParseAddr(f[1]); err == nil {
				out = append(out, a)
			}
		}
	}
	return out
}
