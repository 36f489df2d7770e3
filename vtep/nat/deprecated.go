package nat

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/kernel/nldump"
)

// Apply is Keeper.Apply for a single use.
func Apply(networks []Network) (changed bool, err error) {
	var k Keeper
	changed, err = k.Apply(networks)
	return changed, errors.Join(err, k.Close())
}

// Counts is CountsOf for one network. It fails if the table has no rules for it.
func Counts(device string) (map[forward.DropReason]Count, error) {
	all, err := CountsOf(device)
	if all != nil && all[device] == nil {
		err = fmt.Errorf("reading the counters of %s from nftables: %w", device, unix.ENOENT)
	}
	return all[device], err
}

// Forget removes tracked UDP flows to this port of the host. The kernel does not read rules for flows that it tracks,
// so they would still go to their old destination.
//
// Deprecated: each call reads the whole conntrack table. A VTEP removes stale flows by itself.
func Forget(port uint16) error {
	to := datagramsTo{port: port}
	own, err := nldump.BestEffort(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("listing the addresses of this host: %w", err)
	}
	for _, a := range own {
		to.host = append(to.host, a.IP)
	}
	for _, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
		if _, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, family, to); err != nil {
			return fmt.Errorf("deleting conntrack entries for UDP port %d: %w", port, err)
		}
	}
	return nil
}

// datagramsTo matches flows of UDP to a port of the host.
type datagramsTo struct {
	port uint16
	host []net.IP
}

// MatchConntrackFlow implements netlink.CustomConntrackFilter.
func (d datagramsTo) MatchConntrackFlow(f *netlink.ConntrackFlow) bool {
	return f.Forward.Protocol == unix.IPPROTO_UDP && f.Forward.DstPort == d.port && slices.ContainsFunc(d.host, f.Forward.DstIP.Equal)
}
