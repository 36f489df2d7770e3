package rules

import (
	"net/netip"
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	byRouting := reason("IP_INNOROUTES", "IP_OUTNOROUTES", "IP_INADDRERRORS",
		"IP_LOCAL_SOURCE", "IP_INVALID_SOURCE", "IP_INVALID_DEST", "IP_LOCALNET")
	return byRouting(d) || unspecifiedIn(d, "ip_error", "ip_rcv_finish", "ip6_pkt_", "dst_discard")
}, noRoute)

// noRoute reports packets that routing refuses, as long as it does.
func noRoute(c *scene) {
	hostCauses := []cause.Checker{
		cause.IPForward, cause.TunnelRoute, cause.TunnelDown, cause.TunnelDetached, cause.SubnetOverlap, cause.DefaultRoute,
	}
	for found, b := range c.byCause(2, c.routingFault) {
		if c.known(found.ID, b) {
			continue
		}
		if c.host && c.follows(found.ID, b, hostCauses...) {
			continue
		}
		c.add(c.weigh(b, true), found, b)
	}
	// A local program gets an error before there is a packet, so only a counter shows that. Resolvers raise that of IPv6 all the time.
	r, noDefault := c.rise("IpOutNoRoutes"), c.in.Default() == nil
	expected := c.host || c.in.Managed && noDefault || c.Containers.Named(c.in.Name).Isolated()
	if r.Live.Count >= 2 && !expected && !c.known(cause.NoRoute, nil) {
		c.add(api.WeightRisk, cause.NoRouteSockets.With(args{"amount": c.amount(r, "connection attempt"), "no_default": noDefault}), nil)
	}
	r = c.untraced("IpExtInNoRoutes", "IpInAddrErrors")
	if r.Recent.Count == 0 || c.known(cause.NoRoute, nil) {
		return
	}
	if c.host && c.r.explained(cause.NoRoute, cause.IPForward, cause.TunnelRoute) {
		return
	}
	c.add(c.weighRise(r, threshold{least: 3}, false), cause.NoRouteCounted.With(args{"amount": c.amount(r, "packet")}), nil)
}

// routingFault says why routing still refuses a dropped packet.
func (c *scene) routingFault(d *facts.KernelDrop) cause.Cause {
	if !d.Destination.IsValid() || d.Way == nil || c.meantToFail(d) {
		return cause.Cause{}
	}
	in := c.in.Link(d.Ingress)
	forwards := in == nil || in.Forwards(d.Destination.Is6())
	if d.Way.Error == "" && (d.Way.Local || forwards) { // it has been fixed
		return cause.Cause{}
	}
	received := in != nil && in.Index != loopback
	switch {
	case d.Reason == "IP_LOCAL_SOURCE", received && d.Source.Is4() && c.in.Owner(d.Source) != nil:
		return cause.Martian.With(args{"namespace": c.in.Title()})
	case d.Source.IsLoopback() || d.Destination.IsLoopback():
		return cause.MartianLoopback.With(args{"device": c.device(d.Ingress)})
	case !d.Source.IsGlobalUnicast() || !d.Destination.IsGlobalUnicast():
		return cause.Cause{}
	case d.Way.Reject != "":
		return cause.NoRouteReject.With(args{"route": d.Way.Reject})
	case !forwards:
		key := "net.ipv4.ip_forward"
		if d.Destination.Is6() {
			key = "net.ipv6.conf.all.forwarding"
		}
		return cause.IPForwardDropped.With(args{"device": in.Name, "sysctl": c.sysctl(key, 1)})
	case d.Way.Error == "ENETUNREACH":
		return cause.NoRoute.With(args{"no_default": c.in.Default() == nil})
	}
	return cause.NoRouteRefused.With(args{"error": d.Way.Error})
}

// meantToFail reports whether a destination is unreachable by design.
func (c *scene) meantToFail(d *facts.KernelDrop) bool {
	const firstOwn, lastOwn = 111, 113 // the protocols of overlayd's routes
	if p := d.Way.Protocol; p >= firstOwn && p <= lastOwn {
		return true
	}
	// Calico and others discard the rest of the block from which this host's containers have their addresses.
	if fields := strings.Fields(d.Way.Reject); len(fields) > 1 && c.containers[d.Destination] == nil {
		block, _ := netip.ParsePrefix(fields[1])
		for a := range c.containers {
			if block.Contains(a) && block.Bits() >= a.BitLen()-10 {
				return true
			}
		}
	}
	// Programs try IPv6 first, also where it does not reach the internet.
	return d.Way.Error == "ENETUNREACH" && d.Destination.Is6() && !d.Destination.IsPrivate() && d.Source.IsPrivate()
}
