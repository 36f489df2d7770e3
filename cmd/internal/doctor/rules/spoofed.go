package rules

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/dataplane/forward"
)

var _ = onLosses(reason("NETFILTER_DROP"), spoofed)

// spoofed reports a container of overlayd that sends from an address which is not registered for it. The guard on its port drops
// these packets.
func spoofed(c *scene) {
	if c.in.Role != facts.Network || c.Daemon == nil {
		return
	}
	spoofing := forward.SourceIPSpoofed.String()
	if !slices.ContainsFunc(c.Daemon.Drops, func(d facts.Drop) bool { return d.Network == c.in.Name && d.Reason == spoofing }) {
		return
	}
	for from, b := range batches(c, 3, c.spoofer) {
		if c.age(b) <= freshFor && !c.known(cause.SourceIPSpoofed, b) { // the guard does what it should, so it is no loss
			c.add(api.WeightRisk, cause.SourceIPSpoofed.With(args{"container": c.title(from), "address": b[0].Source}), b, from.Name)
		}
	}
}

// spoofer returns the container that has sent a dropped packet from an address that is not registered for it, or nil.
func (c *scene) spoofer(d *facts.KernelDrop) *facts.Namespace {
	port := c.in.Link(d.Device)
	if port == nil || d.EtherType == unix.ETH_P_ARP || !d.Source.IsGlobalUnicast() {
		return nil
	}
	from := c.byInode[port.Peer.Namespace]
	end := from.Link(port.Peer.Index)
	if end == nil || from.Role != facts.Container || from.Changing {
		return nil
	}
	// Its first address is the registered one. Packets from that are dropped for other reasons.
	isRegisteredSource := func(p netip.Prefix) bool { return p.Addr() == d.Source && (p == end.Address() || p.Addr().Is6()) }
	if slices.ContainsFunc(end.Addresses, isRegisteredSource) {
		return nil
	}
	return from
}
