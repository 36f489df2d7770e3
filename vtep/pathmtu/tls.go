package pathmtu

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// Every node has a TLS connection to each hub. While UDP does not pass between the two, that connection is one more candidate at both
// ends. It counts as a direct path, so it can be a hop of a relayed one. A path with such a hop ranks behind all others.

const (
	// A peer that has never answered gets only UDP probes at first, so that a start does not pass through TLS. A hub waits longer,
	// because a node behind NAT has to show itself first. A probe that comes by TLS ends the wait.
	headStartToHub  = time.Second
	headStartToNode = 3 * time.Second

	// The connection has a keepalive of its own, and no mapping of a router depends on these probes. So an idle path gets few: one
	// in quietTLS, and one in quietRelayedTLS if it is relayed.
	quietTLS        = 50 * time.Second
	quietRelayedTLS = 10 * time.Minute

	// usualPath is the size of a connection to a peer for which no route is known: the Ethernet default.
	usualPath mtu.UnderlayMTU = 1500
)

// ErrNoConnection is the error, possibly wrapped, that Config.SendTLS returns if no connection to the node takes datagrams.
var ErrNoConnection = errors.New("no TLS connection takes datagrams")

// directUDP reports whether the path passes neither a relay nor a TLS connection.
func (c *candidate) directUDP() bool { return c.relay == nil && c.origin != OriginTLS }

// passesTLS reports whether any hop of the path is a TLS connection.
func (c *candidate) passesTLS() bool { return c.tlsNode.IsValid() || c.arrivesByTLS }

// connection returns the candidate for the TLS connection, or nil.
func (p *peer) connection() *candidate {
	for _, c := range p.candidates {
		if c.origin == OriginTLS {
			return c
		}
	}
	return nil
}

// firstHop returns the path by which a relay gets the datagrams for other nodes, or nil. A TLS connection that misses probes keeps
// that role, because it stalls under load, and nothing better is left.
func (p *peer) firstHop() *candidate {
	if c := p.chosen; c != nil && c.origin == OriginTLS {
		return c
	}
	return p.direct()
}

// mayUseTLS reports whether this host has a TLS connection with a peer, and may send datagrams on it.
func (e *engine) mayUseTLS(p *peer) bool {
	return e.host.tls && p.node && !p.strays && (e.hubs.includesSelf || e.hubs.has(p))
}

// noteStraying updates p.strays. It keeps its value while no route is known, because observed addresses come and go.
func (p *peer) noteStraying() {
	var allowed, forbidden bool
	for _, c := range p.candidates {
		if c.directUDP() {
			allowed = allowed || c.state() != StateNoRoute
			forbidden = forbidden || errors.Is(c.routeErr, ErrForbidden)
		}
	}
	if allowed || forbidden {
		p.strays = forbidden
	}
}

// updateTLS adds and removes a peer's candidate for the TLS connection. It returns when to call it again.
func (e *engine) updateTLS(now time.Time, p *peer) time.Time {
	p.noteStraying()
	lingers := p.connection() != nil && !p.connection().answered.IsZero() && now.Before(p.detoursUntil)
	if !e.mayUseTLS(p) || !e.host.needsHub(p) && !lingers {
		p.remove(func(c *candidate) bool { return c.origin == OriginTLS })
		return now.Add(time.Hour)
	}
	if p.connection() == nil {
		c := newCandidate(p, p.address, OriginTLS, now)
		c.tlsNode = p.address
		switch {
		case p.decided:
		case e.hubs.has(p):
			c.notBefore = now.Add(headStartToHub)
		default:
			c.notBefore = now.Add(headStartToNode)
		}
		c.routeByUDP(now)
		p.candidates = append(p.candidates, c)
	}
	return p.detoursUntil
}

// routeByUDP gives a TLS connection the addresses and the size of the UDP path that it stands in for. The connection would carry any
// size, but the MTU of a network must not change when a path moves.
func (c *candidate) routeByUDP(now time.Time) {
	var model *candidate
	for _, other := range c.peer.candidates {
		if other.directUDP() && other.search != nil && (model == nil || other.answered.After(model.answered)) {
			model = other
		}
	}
	route := c.route
	switch {
	case model != nil:
		c.remote, route = model.remote, model.route
		route.MTU = mtu.UnderlayMTU(model.path())
	case c.search == nil:
		route.MTU = usualPath
	}
	if addr.IsPlaceholder(c.remote) { // that would mean that there is no path
		c.remote = netip.IPv4Unspecified()
	}
	c.setRoute(now, route, nil)
}

// tlsPace returns the intervals of an idle path that passes a TLS connection. stretch is that of the budget.
func (c *candidate) tlsPace(now time.Time, stretch time.Duration) quietPace {
	switch {
	case !c.passesTLS() || c.peer.busy(now):
		return quietPace{}
	case c.relay != nil:
		return quietPace{small: stretch * quietRelayedTLS, retry: stretch * time.Minute}
	}
	return quietPace{small: stretch * quietTLS, retry: stretch * quietTLS}
}

// probedByTLS handles a probe that has come by the TLS connection. Its sender gets no answer over UDP, which an idle host would notice
// late.
func (p *peer) probedByTLS(now time.Time) {
	if c := p.connection(); c != nil {
		c.notBefore = earlier(c.notBefore, now)
	}
	if c := p.chosen; c != nil && c.directUDP() && c.search != nil {
		c.search.Prompt(now)
	}
	p.wake()
}

// whyTLS explains why the chosen path passes a TLS connection.
func (h *localHost) whyTLS(p *peer) string {
	switch c := p.chosen; {
	case p.challenger != nil && !p.challenger.passesTLS():
		return "a path over UDP has answered, and will be used when it has proven stable"
	case c.relay == nil:
		return fmt.Sprintf("probes over UDP port %d get no answer", h.vxlanPort)
	case c.tlsNode.IsValid():
		return fmt.Sprintf("probes to the relay over UDP port %d get no answer", h.vxlanPort)
	}
	return "the relay reaches it only by their TLS connection"
}
