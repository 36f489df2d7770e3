//go:build linux

package link

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
)

// The gateway interface is a veth with its other end in the sandbox, like that of a container. The host routes by it, so it
// needs its own sysctls.

// routerSettings are those of the host's end.
var routerSettings = []variable{
	// Ask for a station's MAC from the host's address on the network, and not from the source of the forwarded
	// packet, which nobody there knows. Answer ARP for that address only.
	{"net/ipv4/conf/%s/arp_announce", "2"},
	{"net/ipv4/conf/%s/arp_ignore", "1"},
	// Packets from the host to 127.0.0.1 reach a container if the port is published.
	{"net/ipv4/conf/%s/route_localnet", "1"},
	// A container that reaches its neighbour by a published port must get its answers through the host.
	{"net/ipv4/conf/%s/send_redirects", "0"},
	{"net/ipv4/conf/all/send_redirects", "0"}, // others go by their own setting, which is enough for them
}

// routerMark is what the aliases of both ends begin with; the ID follows.
const routerMark = "overlayd port "

// prepareRouter gives the host's end, in the namespace that the thread is in, the settings of a router.
func prepareRouter(l netlink.Link, id string) error {
	name := l.Attrs().Name
	if err := settings(name, routerSettings...); err != nil || l.Attrs().Alias == routerMark+id {
		return err
	}
	return setAlias(name, routerMark+id)
}

// Routers returns the names of the gateway interfaces in the calling thread's namespace.
func Routers() ([]string, error) {
	links, err := whole(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list devices: %w", err)
	}
	var names []string
	for _, l := range links {
		if strings.HasPrefix(l.Attrs().Alias, routerMark) {
			names = append(names, l.Attrs().Name)
		}
	}
	return names, nil
}

// ShadowedRoute describes a route of this network namespace that conflicts with a network that has the subnet p
// behind the device: one to as few addresses or fewer, or one to a link. It returns "" if there is none. A less
// specific route by way of a router, such as to a whole company, does not conflict, because the route to the network
// takes precedence.
func ShadowedRoute(p netip.Prefix, dev string) string {
	return overlapping(p, func(r *netlink.Route, q netip.Prefix) bool {
		if q.Bits() < p.Bits() && r.Gw != nil {
			return false
		}
		l, err := netlink.LinkByIndex(r.LinkIndex)
		return err != nil || l.Attrs().Name != dev
	})
}
