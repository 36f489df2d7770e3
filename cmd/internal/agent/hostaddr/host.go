package hostaddr

import (
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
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

// Used returns the routes, and the addresses of the servers.
func (h Host) Used() []netip.Prefix {
	used := slices.Clone(h.Routes)
	for _, x := range h.Servers {
		used = append(used, netip.PrefixFrom(x.Address, x.Address.BitLen()))
	}
	return used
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

// survey reads the resolver files and the default routes. If allRoutes is set, it reads the other routes too.
func (l Local) survey(allRoutes bool) Host {
	c := collector{seen: map[netip.Addr]bool{}}
	for _, file := range resolverFiles() {
		text, _ := os.ReadFile(l.root + file) // most hosts lack most of them
		for _, a := range nameservers(string(text)) {
			c.addServer(a, "DNS server ("+file+")")
		}
	}
	own := gatewayInterfaces(allRoutes)
	allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		earlier := c.host.Routes
		c.host.Routes, _ = nldump.Retry(func() ([]netip.Prefix, error) {
			c.host.Routes = earlier // without those of an interrupted attempt
			err := netlink.RouteListFilteredIter(family, allTables, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
				wanted := allRoutes || route.IsDefault(route.Destination(&r))
				if wanted && !own(r.LinkIndex) { // a route by a gateway interface leads into the overlay
					c.addRoute(&r)
				}
				return true
			})
			return c.host.Routes, err
		})
	}
	return c.host
}

// collector builds a Host.
type collector struct {
	host Host
	seen map[netip.Addr]bool // the addresses in host.Servers
}

// addServer adds a global unicast address. An address with several roles keeps the first.
func (c *collector) addServer(a netip.Addr, role string) {
	a = a.Unmap()
	if !a.IsGlobalUnicast() || c.seen[a] {
		return
	}
	c.seen[a] = true
	c.host.Servers = append(c.host.Servers, Server{a, role})
}

// addRoute adds the gateways of a route. It also adds an IPv4 destination that the route reaches, unless that is a default route's.
func (c *collector) addRoute(r *netlink.Route) {
	for _, hop := range append(slices.Clone(r.MultiPath), &netlink.NexthopInfo{Gw: r.Gw}) {
		if a, ok := netip.AddrFromSlice(hop.Gw); ok {
			c.addServer(a, "gateway")
		}
	}
	switch r.Type {
	case unix.RTN_UNREACHABLE, unix.RTN_BLACKHOLE, unix.RTN_PROHIBIT, unix.RTN_THROW:
		return
	}
	if to := route.Destination(r); !route.IsDefault(to) && to.Addr().Is4() {
		c.host.Routes = append(c.host.Routes, to)
	}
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
	links, _ := nldump.Links()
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
