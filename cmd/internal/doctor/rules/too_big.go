package rules

import (
	"cmp"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/dataplane/header"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	return d.Reason == "PKT_TOO_BIG" || unspecifiedIn(d, "dev_forward_skb", "veth_xmit", "br_dev_queue_push_xmit",
		"br_nf_dev_queue_xmit", "ip_fragment", "ip_do_fragment", "ip6_fragment")
}, tooBig)

// tooBig reports packets above the MTU of a device. A router tells the sender, so only repeated drops there are a fault. Bridges
// and veths tell nobody.
func tooBig(c *scene) {
	for n, b := range batches(c, 2, c.tooNarrowFor) {
		if c.follows(cause.TooBig, b, cause.ContainerMTU, cause.TooWideBridge, cause.TooWide) {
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

// narrowDevice is a device whose MTU a packet has exceeded.
type narrowDevice struct {
	in     *facts.Namespace
	link   *facts.Link
	routed bool // the IP stack has dropped the packet, and not a bridge or a veth
}

// tooNarrowFor returns the device that has caused a drop, or the zero value if the drop shows no fault.
func (c *scene) tooNarrowFor(d *facts.KernelDrop) narrowDevice {
	if c.own(d) { // the probes of the path MTU
		return narrowDevice{}
	}
	if d.Reason == "PKT_TOO_BIG" || strings.Contains(d.Function, "fragment") {
		out := c.in.Link(cmp.Or(d.Route, d.Device))
		repeated := d.Count >= 3 && d.Last.Sub(d.First) >= time.Second/2
		if out == nil || !repeated {
			return narrowDevice{}
		}
		return narrowDevice{in: c.in, link: out, routed: true}
	}
	n := narrowDevice{in: c.in, link: c.in.Link(d.Device)}
	if n.link != nil && !strings.Contains(d.Function, "br_") { // a veth checks the MTU of its other end
		n.in = c.byInode[n.link.Peer.Namespace]
		n.link = n.in.Link(n.link.Peer.Index)
	}
	if n.link == nil || d.Length <= n.link.MTU+header.EthernetLen+header.VLANLen { // the device was down, or its MTU has been raised
		return narrowDevice{}
	}
	return n
}
