package watch

import (
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/scan"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
	"github.com/overlayd/overlayd/internal/kernel/route"
)

// The functions in this file act in the namespace of the calling thread.

// mayRefuse reports whether the routes of a container refuse some destinations that it can have a source address for.
func mayRefuse(n *facts.Namespace) bool {
	const defaultRules = 5 // local, main and default for IPv4, and the first two for IPv6
	own := n.Addresses()
	lacksDefault := func(a netip.Addr) bool {
		return !slices.ContainsFunc(n.Routes, func(r facts.Route) bool { return route.IsDefault(r.Dst) && r.Dst.Addr().Is4() == a.Is4() })
	}
	if len(own) == 0 || slices.ContainsFunc(own, lacksDefault) || !slices.ContainsFunc(own, netip.Addr.Is4) {
		return true
	}
	rules, errRules := nldump.Rules(netlink.FAMILY_ALL)
	rules = slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.Family != unix.AF_INET && r.Family != unix.AF_INET6 })
	routes, errRoutes := route.Main()
	rejects := func(r netlink.Route) bool { return r.Type != unix.RTN_UNICAST }
	return errRules != nil || errRoutes != nil || len(rules) > defaultRules || slices.ContainsFunc(routes, rejects)
}

// openQueries returns the connected UDP sockets to name servers. glibc and Go wait on one for 5 s without sending, which may be longer
// than the window.
func openQueries() (all []pair) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, _ := netlink.SocketDiagUDP(family) // the kernel may lack sock_diag
		for _, s := range sockets {
			if s.ID.DestinationPort == dnsPort {
				server := netip.AddrPortFrom(scan.Address(s.ID.Destination), dnsPort)
				all = append(all, outbound(facts.UDP, scan.Address(s.ID.Source), server))
			}
		}
	}
	return all
}

// askForRoot sends a name server a query that any server which reaches the outside can answer. It returns the socket, which has to stay
// open for the response, and the error of sending.
func askForRoot(server netip.Addr) (fd int, err error) {
	family := unix.AF_INET6
	if server.Is4() {
		family = unix.AF_INET
	}
	fd, err = unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	const recursionDesired, typeNS, classIN = 1, 2, 1
	query := append(be.AppendUint16(nil, uint16(rand.Uint32())), recursionDesired, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, typeNS, 0, classIN)
	return fd, unix.Sendto(fd, query, 0, rawip.Sockaddr(netip.AddrPortFrom(server, dnsPort)))
}
