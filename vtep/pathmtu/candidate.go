package pathmtu

import (
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/mtu"
)

// candidate is one address of a peer.
type candidate struct {
	peer      *peer
	remote    netip.Addr // for a relayed candidate, that of the relay
	port      uint16     // of a peer behind NAT; otherwise 0
	toPort    uint16     // see hop.port
	relay     *peer      // nil = direct
	tlsNode   netip.Addr // see hop.tlsNode
	wasChosen bool
	origin    Origin
	search    *Search // nil until there has been a route
	route     Route   // the last known one
	routeErr  error   // error of the last route lookup
	gone      bool    // removed from the peer

	arrivesByTLS bool // as of the last acknowledgement

	askRoute     bool // the route has to be looked up
	routeChanged bool // a routing change triggered the lookup
	asked        time.Time
	raised       time.Time

	notBefore  time.Time // earliest time of the first probe
	added      time.Time
	answered   time.Time // when it last acknowledged a probe
	mistaken   time.Time // when another node last answered at this address
	hinted     time.Time
	icmpAt     time.Time // when an ICMP error last reported that packets to it are too large
	claimed    int       // unverifiable path MTU from an ICMP error; 0 = none
	seenAs     netip.Addr
	blackHoles uint64 // black holes of the current search that are already counted
	echoes     echoes
	heard      time.Time    // when the last authentic message came from it
	meter      meter        // of the present route, while the candidate is chosen
	zero       zeroChecksum // of the present route, while the candidate is chosen
}

func newCandidate(p *peer, remote netip.Addr, origin Origin, start time.Time) *candidate {
	return &candidate{peer: p, remote: remote, origin: origin, askRoute: true, notBefore: start, added: start}
}

// hop says how a message leaves this host.
type hop struct {
	local, remote netip.Addr
	port          uint16     // the destination port, if it goes from the VXLAN port; 0 = to the VXLAN port, from a port of the pool
	forwardTo     netip.Addr // the node for which the relay at remote gets it; invalid = it is for remote
	tlsNode       netip.Addr // the node whose TLS connection takes it; invalid = it goes by UDP
}

func (c *candidate) hop() hop {
	h := hop{local: c.route.Local, remote: c.remote, port: c.toPort, tlsNode: c.tlsNode}
	if c.relay != nil {
		h.forwardTo = c.peer.address
	}
	return h
}

// plain reports whether the path is direct UDP, and does not pass the NAT of a node.
func (c *candidate) plain() bool { return c.directUDP() && c.toPort == 0 && !c.peer.behindNAT() }

// isSource reports whether a message has come by this candidate's path.
func (c *candidate) isSource(from Source) bool {
	if c.relay != nil {
		return from.Relay == c.relay.address && from.Addr == c.peer.address
	}
	if c.origin == OriginTLS {
		return from.TLS && !from.Relay.IsValid() && from.Addr == c.peer.address
	}
	return !from.named() && from.Addr == c.remote && (c.port == 0 || c.port == from.Port)
}

// routeDue reports whether a route lookup is due.
func (c *candidate) routeDue(now time.Time) bool {
	return c.askRoute || c.routeErr != nil && now.Sub(c.asked) >= routeRetry/2
}

// setRoute applies the result of a route lookup.
func (c *candidate) setRoute(now time.Time, r Route, err error) {
	changed := c.routeChanged
	c.askRoute, c.routeChanged, c.asked = false, false, now
	c.peer.wake()
	was, had := c.route, c.routeErr == nil
	c.routeErr = err
	if err != nil {
		return
	}
	c.route = r
	if r.Local != was.Local || r.Device != was.Device {
		c.zero = zeroChecksum{}
	}
	if r.Local != was.Local { // another local address has other source ports
		c.meter = meter{}
	}
	if c.search != nil && c.peer.quiet && had && r == was {
		return // most lookups are periodic, and find nothing new
	}
	if c.search != nil && (c.search.State() != StateReachable || r != was || !had) {
		c.search.Prompt(now)
	}
	switch {
	case c.search == nil || r.Local != was.Local:
		mayBeStranger := c.origin == OriginObserved || c.port != 0
		c.search, c.blackHoles = NewSearch(c.remote, r.MTU, mayBeStranger), 0
	case r.MTU != was.MTU:
		c.search.SetRoute(c.remote, r.MTU)
	case r.Device != was.Device || !had:
		c.search.Revalidate()
	case changed && now.Sub(c.raised) >= idleRaise/2:
		c.raised = now // the path may have changed beyond the first hop
		c.search.Raise()
	}
}

// state returns the reachability of the candidate.
func (c *candidate) state() State {
	if c.routeErr != nil || c.search == nil {
		return StateNoRoute
	}
	return c.search.State()
}

// usable reports whether the candidate answers probes. An observed address must answer first, so an attacker cannot
// attract the peer's traffic by replaying its probes from elsewhere.
func (c *candidate) usable() bool { return c.state() == StateReachable }

// accepted reports whether datagrams from this address count as the peer's. They do not if only another node has
// answered there. The private address of a node behind NAT may be any host's here, and its outside port may go to another node.
func (c *candidate) accepted() bool {
	switch {
	case !c.directUDP():
		return false
	case c.port != 0:
		return !c.answered.IsZero() && c.mistaken.IsZero()
	}
	return c.origin == OriginStated && c.mistaken.IsZero() || !c.answered.IsZero()
}

// onTrial reports whether an address is only known because a probe of a peer came from it.
func onTrial(known []*candidate) bool {
	return !slices.ContainsFunc(known, func(c *candidate) bool { return c.origin == OriginStated || !c.answered.IsZero() })
}

// path returns the current path MTU, or 0 if there has never been a route.
func (c *candidate) path() mtu.PathMTU {
	if c.search == nil {
		return 0
	}
	return c.search.Path()
}

// prompt handles a message from the address; size is the size of a probe, or 0 for other messages. It triggers probing
// if the address is unreachable or the probe exceeds the path MTU. The message proves nothing, because it may be
// spoofed.
func (c *candidate) prompt(now time.Time, size int) {
	switch {
	case c.search == nil:
	case c.search.State() != StateReachable:
		c.search.Prompt(now)
		c.peer.wake()
	case c.search.hear(size):
		c.peer.wake()
	}
}

// aged reports whether an observed address has been silent for too long. Silence counts only once probes have gone unanswered,
// because the budget of a large cluster leaves minutes between them.
func (c *candidate) aged(now time.Time) bool {
	if c.origin != OriginObserved || c.usable() {
		return false
	}
	since := c.lastSign()
	if c.state() == StateLost {
		since = latest(since, c.search.silentSince)
	}
	return now.Sub(since) >= observedLasts
}

// lastSign returns when the candidate last answered, or else when it was added.
func (c *candidate) lastSign() time.Time { return latest(c.added, c.answered) }

// grade ranks a candidate by trust and usability; lower is better. A configured address that answers is preferred to
// any observed one, so an attacker cannot attract traffic by relaying probes from nearby.
func (c *candidate) grade() int {
	grade := 0
	if c.origin == OriginObserved {
		grade++
	}
	if c.search.TooNarrow() {
		grade += 2
	}
	if c.relay != nil {
		grade += 4
	}
	if c.passesTLS() {
		grade += 8
	}
	return grade
}
