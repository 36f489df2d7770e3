package rules

import (
	"strings"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
)

var _ = onLosses(reason("TCP_CSUM", "UDP_CSUM", "IP_CSUM", "ICMP_CSUM"), badChecksum)

// badChecksum reports packets that arrive with wrong checksums. Scanners send a few to any host.
func badChecksum(c *scene) {
	if len(c.drops) == 0 && c.Evidence.Untraced == "" {
		return
	}
	if c.host && c.r.explained(cause.BadChecksum, cause.Check(hostfacts.Checksum), cause.BadChecksum) {
		return
	}
	for name, b := range batches(c, 2, func(d *facts.KernelDrop) string {
		if !c.wanted(d) && d.Count < 3 {
			return ""
		}
		return strings.TrimSuffix(d.Reason, "_CSUM")
	}) {
		c.add(c.weigh(b, false), cause.BadChecksum.With(args{"protocol": name}), b)
	}
	r := c.untraced("TcpInCsumErrors", "UdpInCsumErrors", "Udp6InCsumErrors", "IpExtInCsumErrors")
	c.add(c.weighRise(r, threshold{3, 0.001}, false), cause.BadChecksum.With(args{"packets": c.amount(r, "packet")}), nil)
}
