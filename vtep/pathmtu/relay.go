package pathmtu

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// A node that has no direct path gets one more candidate for each relay. Its first hop is this host's direct path to the relay. It is
// probed from end to end like any other, and ranks behind the direct ones over UDP.

// detoursLinger is how long the candidates for relays and TLS stay after the direct path works. A lossy path would otherwise start their
// search again and again.
const detoursLinger = 10 * time.Second

// followHubs makes the peers without a direct path notice a change of the hubs, or of the path to one.
func (e *engine) followHubs(now time.Time) {
	for _, p := range e.peers.order {
		if p.hasDirectPath() && !p.hasRelays() && p.connection() == nil && !e.hubs.has(p) {
			continue
		}
		for _, c := range p.candidates {
			if c.relay != nil {
				e.routes.ask(c)
			}
		}
		p.locating = locating{}
		if !p.hasDirectPath() {
			p.stir(now)
		}
		p.wake()
	}
}

// doubtRelay probes the busy paths through a hub that has missed a probe. They can then move before the path to that hub counts as lost.
func (e *engine) doubtRelay(now time.Time, hub *peer) {
	for _, p := range e.peers.order {
		if c := p.chosen; c != nil && c.relay == hub && c.usable() && p.busy(now) {
			c.search.Revalidate()
			p.wake()
		}
	}
}

// direct returns the chosen candidate if it answers without a relay, and otherwise nil.
func (p *peer) direct() *candidate {
	if c := p.chosen; c != nil && c.relay == nil && c.usable() {
		return c
	}
	return nil
}

// directUDP is direct, but returns nil for a TLS connection.
func (p *peer) directUDP() *candidate {
	if c := p.direct(); c != nil && c.directUDP() {
		return c
	}
	return nil
}

// hasDirectPath reports whether a direct UDP path has answered its last probes.
func (p *peer) hasDirectPath() bool { return p.directUDP() != nil && !p.chosen.search.Doubtful() }

func (p *peer) hasRelays() bool {
	return slices.ContainsFunc(p.candidates, func(c *candidate) bool { return c.relay != nil })
}

// forbidden reports whether the host has routes to an ordinary node, and may use none. A relay is no way around that.
func (p *peer) forbidden() (forbidden bool) {
	for _, c := range p.candidates {
		if c.origin != OriginStated || p.behindNAT() {
			continue
		}
		if c.routeErr == nil {
			return false
		}
		forbidden = forbidden || errors.Is(c.routeErr, ErrForbidden)
	}
	return forbidden
}

// updateDetours adds and removes the candidates that a peer has only while it lacks a direct UDP path. It returns when to call it again.
func (e *engine) updateDetours(now time.Time, p *peer) time.Time {
	if e.hubs.exist() && e.host.needsHub(p) {
		p.detoursUntil = now.Add(detoursLinger)
	}
	return earlier(e.updateRelays(now, p), e.updateTLS(now, p))
}

// updateRelays adds and removes a peer's candidates for relays. It returns when to call it again.
func (e *engine) updateRelays(now time.Time, p *peer) time.Time {
	never := now.Add(time.Hour)
	if len(e.hubs.relays) == 0 && !p.hasRelays() {
		return never
	}
	wanted := p.node && !p.forbidden() && now.Before(p.detoursUntil)
	p.remove(func(c *candidate) bool {
		return c.relay != nil && (!wanted || !slices.Contains(e.hubs.relays, c.relay))
	})
	if !wanted {
		return never
	}
	for _, relay := range e.hubs.relays {
		if relay != p && p.through(relay.address) == nil {
			c := newCandidate(p, relay.address, OriginRelay, now)
			c.relay = relay
			c.routeByRelay(now)
			p.candidates = append(p.candidates, c)
		}
	}
	return p.detoursUntil
}

// through returns the candidate for a relay, or nil.
func (p *peer) through(relay netip.Addr) *candidate {
	for _, c := range p.candidates {
		if c.relay != nil && c.relay.address == relay {
			return c
		}
	}
	return nil
}

// routeByRelay takes the route of a relayed candidate from the direct path to its relay. Sizes on a relayed path leave out the relay's
// header.
func (c *candidate) routeByRelay(now time.Time) {
	first := c.relay.firstHop()
	if first == nil {
		c.setRoute(now, Route{}, fmt.Errorf("this host has no direct path to the relay %v", c.relay.address))
		return
	}
	c.remote, c.toPort, c.tlsNode = first.remote, first.toPort, first.tlsNode
	route := first.route
	route.MTU = mtu.UnderlayMTU(first.path()) - header.RelayLen
	c.setRoute(now, route, nil)
}

// relayedSize returns the size of a message that has come through a relay or by TLS, as its sender counts it. This host has not seen
// the IP header that the sender has assumed.
func relayedSize(stated, payload int) int {
	if stated == payload+header.IPv6Len+header.UDPLen {
		return stated
	}
	return payload + header.IPv4MinLen + header.UDPLen
}

// whyRelayed explains why a peer has no direct path.
func (h *localHost) whyRelayed(p *peer) string {
	direct := func(state State) bool {
		return slices.ContainsFunc(p.candidates, func(c *candidate) bool { return c.directUDP() && c.state() == state })
	}
	switch {
	case direct(StateReachable):
		return "a direct path has answered, and will be used when it has proven stable"
	case direct(StateLost):
		return "the direct path no longer answers probes"
	case h.behindNAT() && p.behindNAT():
		return "both hosts are behind NAT, and neither answers the other's probes; a router that draws random ports causes that"
	case p.behindNAT():
		return "it is behind NAT, and its probes do not reach this host's VXLAN port"
	case direct(StateUnanswered):
		return "none of its addresses answers probes"
	}
	return "this host has no route to any of its addresses"
}

// whyChosen explains the kind of a peer's path. It returns "" for an ordinary direct one.
func (h *localHost) whyChosen(p *peer) string {
	switch c := p.chosen; {
	case c == nil:
		return ""
	case c.passesTLS():
		return h.whyTLS(p)
	case c.relay != nil:
		return h.whyRelayed(p)
	case c.port != 0 && c.origin == OriginStated:
		return "it answers at its private address"
	case c.port != 0:
		return "it is behind NAT, and answers at its outside address"
	case h.behindNAT() && c.usable():
		return "this host is behind NAT, and has opened the path"
	}
	return ""
}
