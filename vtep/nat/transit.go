package nat

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Families selects address families.
type Families struct{ IPv4, IPv6 bool }

// transitClosed counts what closeTransit drops. It belongs to no network.
const transitClosed = "transit_closed"

// closeTransit keeps a host that forwards only for its containers from routing between its other interfaces.
func (w *ruleset) closeTransit(in Families) {
	if in == (Families{}) {
		return
	}
	c := w.base("transit", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	c.made = digest(in)
	c.add("from containers", from(anyPort), accept)
	c.add("to containers", to(anyPort), accept)
	c.add("br_netfilter shows bridged packets here", bridge(metaIIFKind), bridge(metaOIFKind), accept)
	// Docker may start while no overlayd runs to remove this chain.
	c.add("from Docker's containers", from("docker*"), accept)
	c.add("from Docker's containers", from("br-*"), accept)
	c.add("replies", known, accept)
	c.add("ports that other programs publish", translated, accept)
	w.counters[transitClosed] = true
	count := exprs(&expr.Objref{Type: unix.NFT_OBJECT_COUNTER, Name: transitClosed})
	if in.IPv4 {
		c.add("this host is no router: set net.ipv4.ip_forward=1 to make it one", ofFamily(netip.IPv4Unspecified()), count, drop)
	}
	if in.IPv6 {
		c.add("this host is no router: set net.ipv6.conf.all.forwarding=1 to make it one", ofFamily(netip.IPv6Unspecified()), count, drop)
	}
}

// NFT_META_IIFKIND and NFT_META_OIFKIND, of Linux 5.1.
const metaIIFKind, metaOIFKind expr.MetaKey = 26, 27

func bridge(kind expr.MetaKey) part { return device(kind, "bridge") }
