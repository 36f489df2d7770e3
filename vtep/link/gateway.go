//go:build linux

package link

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/sysctl"
)

// The gateway interface is a veth into the sandbox, like a container's. The host routes through it, so it needs its own
// sysctls.

// gatewaySysctls are the sysctls of the host end.
var gatewaySysctls = []sysctl.Setting{
	// Send ARP requests from the gateway interface's address, because the source of a forwarded packet is unknown on
	// the network. Answer ARP for that address only.
	{Name: "net/ipv4/conf/%s/arp_announce", Value: "2"},
	{Name: "net/ipv4/conf/%s/arp_ignore", Value: "1"},
}

// publishingSysctls are the further ones of a host end that serves published ports.
var publishingSysctls = []sysctl.Setting{
	// Packets from the host to 127.0.0.1 reach a container if the port is published.
	{Name: "net/ipv4/conf/%s/route_localnet", Value: "1"},
	// Hairpin traffic to a published port must keep passing through the host.
	{Name: "net/ipv4/conf/%s/send_redirects", Value: "0"},
	{Name: "net/ipv4/conf/all/send_redirects", Value: "0"}, // other devices still follow their own setting
}

// gatewayMark is the alias prefix of both ends. The ID follows.
const gatewayMark = "overlayd port "

// prepareGateway sets the sysctls and the alias of a gateway interface in the thread's namespace.
func prepareGateway(l netlink.Link, id string, hostOnly bool) error {
	name, settings := l.Attrs().Name, gatewaySysctls
	if !hostOnly {
		settings = slices.Concat(gatewaySysctls, publishingSysctls)
	}
	if err := sysctl.EnsureAll(name, settings...); err != nil || l.Attrs().Alias == gatewayMark+id {
		return err
	}
	return setAlias(name, gatewayMark+id)
}

// Routers returns the names of the gateway interfaces in the calling thread's namespace.
func Routers() ([]string, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, fmt.Errorf("list devices: %w", err)
	}
	var names []string
	for _, l := range links {
		if strings.HasPrefix(l.Attrs().Alias, gatewayMark) {
			names = append(names, l.Attrs().Name)
		}
	}
	return names, nil
}

// ShadowedRoute describes a route that conflicts with subnet p on dev, or returns "". An overlapping route conflicts if
// it is on-link or at least as specific as p. A less specific route via a router, such as a site aggregate, does not
// conflict, because the longest prefix wins. Neither does the route with which overlayd reserves the subnet. A dev that ends in * is a
// prefix.
func ShadowedRoute(p netip.Prefix, dev string) string {
	return overlapping(p, func(r *netlink.Route, q netip.Prefix) bool {
		if q.Bits() < p.Bits() && r.Gw != nil {
			return false
		}
		if r.Type == unix.RTN_UNREACHABLE && r.Protocol == routeProtocol {
			return false
		}
		l, err := netlink.LinkByIndex(r.LinkIndex)
		if err != nil {
			return true
		}
		if prefix, isPrefix := strings.CutSuffix(dev, "*"); isPrefix {
			return !strings.HasPrefix(l.Attrs().Name, prefix)
		}
		return l.Attrs().Name != dev
	})
}
