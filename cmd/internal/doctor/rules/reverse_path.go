package rules

import (
	"cmp"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = onLosses(reason("IP_RPFILTER"), reversePathDrop)

// reversePathDrop reports packets that arrive on another device than the route to their source uses.
func reversePathDrop(c *scene) {
	for device, b := range batches(c, 2, func(d *facts.KernelDrop) int {
		if d.Way != nil && d.Way.Error == "" { // repaired
			return 0
		}
		return cmp.Or(d.Device, d.Ingress)
	}) {
		if c.known(cause.RPFilter, b) {
			continue
		}
		name := c.device(device)
		a := args{"device": name, "source": b[0].Source}
		if w := b[0].Back; w != nil && w.Error == "" {
			a["back"], a["sysctl"] = c.device(w.Device), c.sysctl("net/ipv4/conf/"+name+"/rp_filter", 2)
		}
		c.add(c.weigh(b, b[0].Way != nil), cause.RPFilter.With(a), b)
	}
	if r := c.untraced("TcpExtIPReversePathFilter"); r.Recent.Count > 0 && !c.known(cause.RPFilter, nil) {
		found := cause.RPFilterCounted.With(args{"amount": c.amount(r, "packet"), "sysctl": c.sysctl("net.ipv4.conf.all.rp_filter", 2)})
		c.add(c.weighRise(r, threshold{least: 3}, false), found, nil)
	}
}
