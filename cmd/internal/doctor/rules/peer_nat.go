package rules

import (
	"fmt"
	"net/netip"

	"github.com/overlayd/overlayd/cmd/internal/doctor/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// nat reports whether NAT, in front of this host or of the peer, is why path probes get no answer.
func (l *link) nat() bool {
	n := l.node
	remedy := func(router netip.Addr) string {
		return fmt.Sprintf("forward UDP port %d, TCP port %d, and port %d for both from %v to that host, "+
			"and run `overlayctl node update --advertise %[4]v` there; or connect the hosts by a VPN",
			l.daemon.Port, n.ControlPort, n.GossipPort, router)
	}
	if own := l.daemon.NAT; own.IsValid() && n.Contact == facts.Answers {
		problem := fmt.Sprintf("it is behind NAT: a manager sees it as %v, and cannot connect to it", own)
		l.add(merge.Local, api.WeightLoss, "nat", problem, cutOff, remedy(own))
		return true
	}
	router := natRouter(l.path)
	if !router.IsValid() || n.Contact <= facts.Hangs {
		return false
	}
	problem := fmt.Sprintf("it seems to be behind NAT: its probes come from %v, which it does not advertise, and nothing reaches it", router)
	l.add(merge.NAT, api.WeightLoss, "nat", problem, cutOff, remedy(router))
	return true
}

// natRouter returns the source of a peer's probes if the peer does not advertise that address, and has never answered there. Behind
// 1:1 NAT it would answer.
func natRouter(p vtep.PathStatus) (router netip.Addr) {
	for _, c := range p.Candidates {
		if c.State == pathmtu.StateReachable.String() {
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
