package rules

import (
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// nat reports whether NAT in front of this host or of the peer, or a filter in front of this host, is why path probes get no answer.
func (l *link) nat() bool {
	n := l.node
	if own := l.daemon.NAT; own.IsValid() && n.Contact == facts.Answers {
		l.add(merge.Local, cause.NAT.With(l.ports()).With(args{"router": own}))
		return true
	}
	if own := l.daemon.Filtered; own.IsValid() && n.Contact == facts.Answers {
		l.add(merge.Local, cause.NATFilter.With(l.ports()).With(args{"source": own}))
		return true
	}
	router := natRouter(l.path)
	if !router.IsValid() || n.Contact <= facts.Hangs {
		return false
	}
	l.add(merge.NAT, cause.NATPeer.With(l.ports()).With(args{"router": router}))
	return true
}

// behindNAT reports whether the peer is a node that is marked as behind NAT.
func (l *link) behindNAT() bool { return addr.IsPlaceholder(l.address) }

// crossesNAT reports whether the peer or this host is marked as behind NAT. Neither then expects connections from the other.
func (l *link) crossesNAT() bool { return l.behindNAT() || l.path.Port != 0 }

// reachBehindNAT finds out why a node behind NAT does not answer. This host has no route to it that could be at fault.
func (l *link) reachBehindNAT(alive bool) {
	switch {
	case l.has(pathmtu.StateReachable) || len(l.path.Candidates) == 0 && alive: // the second is not probed
	case alive:
		l.add(merge.NAT, cause.NATNoPath.With(args{"port": l.daemon.Port, "node": l.local.Node}))
	case l.node.Down || l.node.Contact == facts.Silent:
		l.add(merge.Unreachable, cause.NodeDown.With(nil))
	}
}

// relayed reports a relay that hides a broken direct path. Between two nodes behind NAT, a relay is no fault. If the way to the
// relay is a TLS connection, that has a finding of its own.
func (l *link) relayed() {
	p := &l.path
	directAnswers := l.answersBy(func(c vtep.CandidateStatus) bool { return !c.Relay.IsValid() })
	bothBehindNAT := l.behindNAT() && p.Port != 0
	if !p.Relay.IsValid() || p.TLS || !l.has(pathmtu.StateReachable) || directAnswers || bothBehindNAT {
		return
	}
	l.add(merge.Relayed, cause.Relayed.With(args{"relay": label(l.daemon, p.Relay), "reason": p.Why, "port": l.daemon.Port}))
}

// overTLS reports that a TLS connection between a node and a hub hides a blocked UDP port.
func (l *link) overTLS() {
	inUse := l.answersBy(func(c vtep.CandidateStatus) bool { return c.Chosen && c.Origin == pathmtu.OriginTLS.String() })
	if !inUse || l.answersBy(isDirectUDP) {
		return
	}
	vxlan := vxlanService(l.daemon.Port)
	const outgoing = 1
	// Through NAT, replies pass a firewall that drops new packets.
	if !l.behindNAT() && (!l.crossesNAT() || l.local.filter(l.ends(), vxlan)[outgoing].Dropped) {
		l.add(merge.LocalTLS, l.local.closed(cause.UDPBlockedFirewall, l.ends(), vxlan))
	}
	l.add(merge.TLS, cause.UDPBlocked.With(args{"port": l.daemon.Port}))
}

func isDirectUDP(c vtep.CandidateStatus) bool {
	return !c.Relay.IsValid() && c.Origin != pathmtu.OriginTLS.String()
}

// natRouter returns the source of a peer's probes if the peer does not advertise that address, and has never answered there. Behind
// 1:1 NAT it would answer.
func natRouter(p vtep.PathStatus) (router netip.Addr) {
	for _, c := range p.Candidates {
		if isReachable(c) {
			return netip.Addr{}
		}
		if c.Origin == pathmtu.OriginObserved.String() && c.State == pathmtu.StateUnanswered.String() {
			router = c.Remote
		}
	}
	return router
}

// fromNATRouters reports whether all samples of a drop come from nodes behind NAT, which have a finding of their own.
func fromNATRouters(d *facts.Daemon, drop facts.Drop) bool {
	routers := map[netip.Addr]bool{}
	for _, p := range d.Paths {
		routers[natRouter(p)] = true
	}
	for _, s := range drop.Samples {
		if !s.Peer.IsValid() || !routers[s.Peer] {
			return false
		}
	}
	return len(drop.Samples) > 0
}
