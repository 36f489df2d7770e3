package pathmtu

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// candidate is one address of a peer.
type candidate struct {
	peer   *peer
	remote netip.Addr
	origin Origin
	search *Search // nil until there has been a route
	route  Route   // the last known one
	noWay  error   // why there is none now; nil = there is one
	gone   bool    // it is no longer one of the peer

	askRoute     bool // the route has to be looked up
	routeChanged bool // because something has changed
	asked        time.Time
	raised       time.Time

	notBefore  time.Time // earliest time of the first probe
	added      time.Time
	answered   time.Time // when it last acknowledged a probe
	mistaken   time.Time // when another node last answered at this address
	hinted     time.Time
	told       time.Time // when an ICMP error last reported that packets to it are too large
	claimed    int       // path MTU in an ICMP error while nothing can be proven; 0 = none
	seenAs     netip.Addr
	blackHoles uint64 // of the present search that have been counted
	echoes     echoes
	heard      time.Time    // when the last authentic message came from it
	meter      meter        // of the present route, while the candidate is chosen
	zero       zeroChecksum // of the present route, while the candidate is chosen
}

func newCandidate(p *peer, remote netip.Addr, origin Origin, start time.Time) *candidate {
	return &candidate{peer: p, remote: remote, origin: origin, askRoute: true, notBefore: start, added: start}
}

// routeDue reports whether the route is to be looked up.
func (c *candidate) routeDue(now time.Time) bool {
	return c.askRoute || c.noWay != nil && now.Sub(c.asked) >= routeRetry/2
}

// setRoute takes the route, or why there is none.
func (c *candidate) setRoute(now time.Time, r Route, err error) {
	changed := c.routeChanged
	c.askRoute, c.routeChanged, c.asked = false, false, now
	c.peer.next = time.Time{}
	was, had := c.route, c.noWay == nil
	if c.noWay = err; err != nil {
		return
	}
	if c.route = r; r.Local != was.Local || r.Device != was.Device {
		c.zero = zeroChecksum{}
	}
	if r.Local != was.Local { // it has other ports
		c.meter = meter{}
	}
	if c.search != nil && (c.search.State() != StateReachable || r != was || !had) {
		c.search.Prompt(now)
	}
	switch {
	case c.search == nil || r.Local != was.Local:
		c.search, c.blackHoles = NewSearch(c.remote, r.MTU, c.origin == OriginObserved), 0
	case r.MTU != was.MTU:
		c.search.SetRoute(c.remote, r.MTU)
	case r.Device != was.Device || !had:
		c.search.Revalidate()
	case changed && now.Sub(c.raised) >= idleRaise/2:
		c.raised = now // the path may have changed behind the first router, which cannot be seen here
		c.search.Raise()
	}
}

// state says what is known of the candidate.
func (c *candidate) state() State {
	if c.noWay != nil || c.search == nil {
		return StateNoRoute
	}
	return c.search.State()
}

// usable reports whether datagrams may go there. An observed address has to answer first, so that nobody can attract
// the peer's traffic by repeating its probes from elsewhere.
func (c *candidate) usable() bool { return c.state() == StateReachable }

// accepted reports whether datagrams from there count as the peer's. They do not if all that is known is that another
// node answers there.
func (c *candidate) accepted() bool {
	return c.origin == OriginStated && c.mistaken.IsZero() || !c.answered.IsZero()
}

// onTrial reports whether an address is only known because a probe of a peer came from it.
func onTrial(known []*candidate) bool {
	return !slices.ContainsFunc(known, func(c *candidate) bool { return c.origin == OriginStated || !c.answered.IsZero() })
}

// path is what is to be used of the path there; 0 = there was no route so far.
func (c *candidate) path() mtu.PathMTU {
	if c.search == nil {
		return 0
	}
	return c.search.Path()
}

// prompt takes a sign of life from the address: a probe of that size, or another one (0). The address is probed at
// once if it does not answer, or if the probe is larger than the path. The sign is a reason to try, but no proof:
// anybody may have sent it.
func (c *candidate) prompt(now time.Time, size int) {
	switch {
	case c.search == nil:
	case c.search.State() != StateReachable:
		c.search.Prompt(now)
		c.peer.next = time.Time{}
	case c.search.hear(size):
		c.peer.next = time.Time{}
	}
}

// aged reports whether an observed address has been silent for too long.
func (c *candidate) aged(now time.Time) bool {
	return c.origin == OriginObserved && now.Sub(latest(c.added, c.answered)) >= observedLasts
}

// grade rates how trustworthy and useful a candidate is before anything is measured; lower is better. A configured
// address that answers is preferred to any observed one, so that nobody can attract traffic by relaying probes from
// nearby.
func (c *candidate) grade() int {
	grade := 0
	if c.origin == OriginObserved {
		grade++
	}
	if c.search.TooNarrow() {
		grade += 2
	}
	return grade
}
