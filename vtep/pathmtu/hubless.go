package pathmtu

import (
	"net/netip"
	"slices"
	"time"
)

// Two nodes behind NAT find each other through a hub. Without one, their path comes back after a pause only if both go on probing where
// the other was, because each router admits only answers.

// recall makes the outside address from before a restart a candidate. at may be zero.
func (p *peer) recall(now time.Time, at netip.AddrPort) {
	if p.behindNAT() && at.IsValid() && at.Port() != 0 && find(p.candidates, at.Addr(), at.Port()) == nil {
		p.observeMapping(now, at.Addr(), at.Port())
	}
}

// keepsMappings reports whether the silent outside addresses of a peer stay, because no hub could name them again.
func (e *engine) keepsMappings(p *peer) bool {
	locates := func(hub *peer) bool { return hub.directUDP() != nil }
	return e.host.behindNAT() && p.behindNAT() && !slices.ContainsFunc(e.hubs.all, locates)
}
