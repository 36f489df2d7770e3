package pathmtu

import (
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

const (
	// zeroEvery is how often a path with traffic is probed without a checksum.
	zeroEvery = 2 * time.Second
	// zeroWait is how long the acknowledgement of such a probe may take, beyond two round trips.
	zeroWait = 200 * time.Millisecond
	// zeroWarn is the number of consecutive losses that triggers a warning. A peer that is down counts as lost before
	// that.
	zeroWarn = maxProbes + 4
)

// zeroChecksum says whether an IPv6 path carries UDP datagrams without a checksum. Routers and firewalls may drop them,
// so a tunnel has to try it first, and again while it sends them (RFC 6936, section 5).
type zeroChecksum struct {
	passes     bool
	sent       time.Time // the last probe
	unanswered int       // probes since the last acknowledgement
}

// pollZero probes the chosen candidate without a checksum if that is due, and returns when to call it again.
func (e *engine) pollZero(now time.Time, c *candidate) time.Time {
	z, never := &c.zero, now.Add(time.Hour)
	if !e.host.tryZero || !c.remote.Is6() || !c.usable() || !c.plain() {
		*z = zeroChecksum{}
		return never
	}
	wait, pause := max(zeroWait+2*c.search.RTT(), c.search.rtt.timeout()), c.search.pace.stretched(zeroEvery)
	switch {
	case z.sent.IsZero(), z.unanswered > 0 && (z.passes || z.unanswered < maxProbes):
		pause = wait
	case !c.peer.busy(now):
		return never
	}
	if at := z.sent.Add(pause); now.Before(at) {
		return at
	}
	if z.unanswered >= maxProbes {
		z.passes = false
	}
	z.unanswered++
	if z.unanswered == zeroWarn {
		e.log.Warn("the path to a peer drops UDP without a checksum; forwarding to it in userspace",
			"peer", c.peer.address, "address", c.remote)
	}
	z.sent = now
	e.sendProbe(c, Probe{Size: headersLen(c.remote) + probe.Len, Sent: now}, true)
	return now.Add(wait)
}

// zeroAcked handles the acknowledgement of a zero-checksum probe.
func (e *engine) zeroAcked(c *candidate) {
	if c.zero.unanswered >= zeroWarn {
		e.log.Info("the path to a peer carries UDP without a checksum again", "peer", c.peer.address, "address", c.remote)
	}
	c.zero.passes, c.zero.unanswered = true, 0
	c.peer.wake()
}
