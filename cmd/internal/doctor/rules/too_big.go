package rules

import (
	"cmp"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/doctor/cause"
	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/dataplane/header"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	return d.Reason == "PKT_TOO_BIG" || unspecifiedIn(d, "dev_forward_skb", "veth_xmit", "br_dev_queue_push_xmit",
		"br_nf_dev_queue_xmit", "ip_fragment", "ip_do_fragment", "ip6_fragment")
}, tooBig)

// tooBig reports packets above the MTU of a device. A router tells the sender, so only repeated drops there are a fault. Bridges
// and veths tell nobody.
func tooBig(c *scene) {
	type narrow struct {
		in     *facts.Namespace
		link   *facts.Link
		routed bool
	}
	byInode := c.ByInode()
	for n, b := range batches(c, 2, func(d *facts.KernelDrop) narrow {
		n := narrow{c.in, c.in.Link(d.Device), d.Reason == "PKT_TOO_BIG" || strings.Contains(d.Function, "fragment")}
		switch {
		case c.own(d): // the probes of the path MTU
			return narrow{}
		case n.routed:
			n.link = c.in.Link(cmp.Or(d.Route, d.Device))
			if n.link == nil || d.Count < 3 || d.Last.Sub(d.First) < time.Second/2 {
				return narrow{}
			}
			return n
		case n.link != nil && !strings.Contains(d.Function, "br_"):
			n.in = byInode[n.link.Peer.Namespace]
			n.link = n.in.Link(n.link.Peer.Index)
		}
		if n.link == nil || d.Length <= n.link.MTU+header.EthernetLen+header.VLANLen { // the device was down, or its MTU has been raised
			return narrow{}
		}
		return n
	}) {
		if c.follows("too_big", b, "container_mtu", "bridge_wide", "tunnel_wide", "mtu") {
			continue
		}
		where := n.link.Name
		if n.in != c.in {
			where += " in " + c.title(n.in)
		}
		a := args{"narrow": where, "mtu": n.link.MTU, "size": b[0].Length, "device": n.link.Name, "enter_device": inside(n.in)}
		if !n.routed {
			c.add(c.weigh(b, true), cause.TooBig.With(a), b)
			continue
		}
		if c.r.has(cause.FirewallDropTooBig) {
			continue
		}
		a["by_route"] = b[0].Length <= n.link.MTU
		c.add(c.weigh(b, false), cause.TooBigRouted.With(a), b)
	}
}
