package rules

import (
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	return reason("FRAG_REASM_TIMEOUT", "FRAG_TOO_FAR")(d) ||
		unspecifiedIn(d, "_expire", "inet_frag_", "ip_defrag", "frag_queue", "frag_rcv", "frag6_gather")
}, fragments)

// fragments reports packets that the kernel could not reassemble. It gives up 30 s after the first fragment.
func fragments(c *scene) {
	r := c.rise("IpReasmFails", "Ip6ReasmFails")
	key := "net.ipv4.ipfrag_high_thresh"
	if c.rise("Ip6ReasmFails").Recent.Count > c.rise("IpReasmFails").Recent.Count {
		key = "net.ipv6.ip6frag_high_thresh"
	}
	id, a := cause.Reassembly, args{"amount": c.amount(r, "packet"), "sysctl": c.sysctl(key, max(4<<20, 2*c.setting(key)[0]))}
	if 2*c.rise("IpReasmTimeout", "Ip6ReasmTimeout").Recent.Count >= r.Recent.Count {
		id = cause.ReassemblyTimeout
	}
	if len(c.drops) > 0 && c.drops[0].Source.IsValid() {
		a["source"] = c.address(c.drops[0].Source)
	}
	c.add(c.weighRise(r, threshold{3, 0.05}, false), id.With(a), nil)
}
