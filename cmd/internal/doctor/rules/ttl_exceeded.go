package rules

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/controlplane/api"
)

var _ = onLosses(func(d *facts.KernelDrop) bool {
	inForwarding := d.Reason == "IP_INHDR" && strings.Contains(d.Function, "forward") || unspecifiedIn(d, "ip_forward", "ip6_forward")
	return d.TTL <= 1 && inForwarding
}, ttlExceeded)

// ttlExceeded reports packets whose TTL runs out here, unless they may come from traceroute.
func ttlExceeded(c *scene) {
	for device, b := range batches(c, 2, func(d *facts.KernelDrop) int {
		udpTraceroute := d.Protocol == unix.IPPROTO_UDP && d.Port >= 33000 && d.Port < 34000
		icmpTraceroute := d.Port == 0 && d.Last.Sub(d.First) < 1500*time.Millisecond
		bounces := d.Route == d.Ingress
		routeChanged := d.Way != nil && d.Way.Device != d.Route
		mayBeTraceroute := udpTraceroute || icmpTraceroute || c.othersArrive(d)
		if mayBeTraceroute && !bounces || routeChanged {
			return 0
		}
		return d.Route
	}) {
		d, id := b[0], cause.TTLExceeded
		a := args{"device": c.device(device), "destination": d.Destination}
		if d.Way != nil {
			a["gateway"] = d.Way.Gateway
		}
		switch {
		case d.Route == d.Ingress:
			id = cause.TTLExceededLoop
		case !slices.ContainsFunc(b, func(d *facts.KernelDrop) bool { return d.Port != 0 }):
			id = cause.TTLExceededPing
		}
		c.add(c.weigh(b, false), id.With(a), b)
	}
	if r := c.untraced("IpInHdrErrors", "Ip6InHdrErrors"); r.Live.Count >= 3 {
		c.add(api.WeightRisk, cause.TTLExceededCounted.With(args{"amount": c.amount(r, "packet")}), nil)
	}
}

// othersArrive reports whether other packets between the ends of a dropped one reach the server. Its TTL was then the sender's choice,
// as for a traceroute by TCP.
func (c *scene) othersArrive(d *facts.KernelDrop) bool {
	return c.Watch != nil && slices.ContainsFunc(c.Watch.Attempts, func(a *facts.Attempts) bool {
		sameEnds := a.Client == d.Source && a.Server == netip.AddrPortFrom(d.Destination, d.Port)
		testArrives := a.Trace != nil && (a.Trace.Answered || a.Trace.Arrived)
		return sameEnds && (testArrives || a.Outcomes[facts.Answered]+a.Outcomes[facts.Refused] > 0)
	})
}
