package pathmtu

import (
	"net/netip"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/probe"
)

// localHost is this end of all paths: its identity, and what it can do.
type localHost struct {
	keys      probe.Keys
	self      netip.Addr
	vxlanPort uint16
	symmetric bool // Config.SendSymmetric is set
	tls       bool // Config.SendTLS is set
	tryZero   bool // probe IPv6 paths without a checksum, too
	batches   bool // the last result of Config.Batches
}

// extended reports whether this host splits and reassembles datagrams, and uses paths through NAT and relays.
func (h *localHost) extended() bool { return h.symmetric && !h.keys.Public() }

// behindNAT reports whether this host is.
func (h *localHost) behindNAT() bool { return addr.IsPlaceholder(h.self) }

// crossesNAT reports whether either end of the paths to a peer is behind NAT.
func (h *localHost) crossesNAT(p *peer) bool { return p.node && (h.behindNAT() || p.behindNAT()) }

// destinationPort returns hop.port for a datagram to an address, whose port is 0 if that is an ordinary node's.
func (h *localHost) destinationPort(port uint16) uint16 {
	if port == 0 && h.behindNAT() {
		return h.vxlanPort
	}
	return port
}

// sentThroughNAT reports whether a node behind NAT has sent a message directly.
func (h *localHost) sentThroughNAT(in *received) bool {
	return h.extended() && addr.IsPlaceholder(in.Sender) && in.from.Port != 0 && !in.from.named()
}

// needsHub reports whether a peer needs a relay, a TLS connection, or a hub that locates it. Without NAT, the direct path is tried first.
func (h *localHost) needsHub(p *peer) bool {
	if !p.node || p.chosen == nil || p.hasDirectPath() || p.forbidden() {
		return false
	}
	c := p.chosen
	if p.quiet && p.directUDP() != nil && !c.search.overdue() {
		return false // no frame waits, and one lost keepalive is not worth a search through each relay
	}
	awaitsFirstAnswer := c.search == nil || c.state() == StateUnanswered && !c.search.Settled()
	untried := c.directUDP() && c.routeErr == nil && awaitsFirstAnswer
	return !untried || h.crossesNAT(p)
}

// leads reports whether this host sends the keepalives of a path through NAT.
func (h *localHost) leads(p *peer) bool {
	return !h.behindNAT() || p.behindNAT() && h.self.Less(p.address)
}
