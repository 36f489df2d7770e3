package rules

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// quality checks a path on which the peer answers.
func (l *link) quality() {
	l.loss()
	l.tests()
	if l.path.Problem == "" {
		l.overTLS()
		l.relayed()
		l.detour()
		l.size()
	}
}

func (l *link) loss() {
	loss := l.path.Loss
	if loss.Lossy() {
		measured := args{"percent": fmt.Sprintf("%.0f", 100*loss.Ratio()), "lost": loss.Lost, "sent": loss.Sent}
		l.add(merge.LocalLoss, l.local.lossy(l.ends(), l.daemon.Port).With(measured))
		l.add(merge.Loss, cause.PathLoss.With(measured))
	}
	if loss.DeadPorts > 0 {
		percent := 100 * loss.DeadPorts / max(1, loss.Ports)
		l.add(merge.DeadPath, cause.PathDead.With(args{"dead": loss.DeadPorts, "ports": loss.Ports, "percent": percent}))
	}
}

// tests compares the kinds of test packets.
func (l *link) tests() {
	lost := func(shape probe.Shape, full bool) (size int) {
		for _, r := range l.path.Tests {
			if r.Shape == shape && r.Full == full && r.Size <= int(l.path.PathMTU) && r.Back == 0 {
				return r.Size
			}
		}
		return 0
	}
	switch full, large := lost(probe.ShapePlain, true), lost(probe.ShapeVXLAN, true); {
	case lost(probe.ShapePlain, false) > 0:
	case lost(probe.ShapeVXLAN, false) > 0:
		l.add(merge.Eaten, cause.VXLANEaten.With(l.ports()))
	case full > 0:
		l.sized()
		l.add(merge.NarrowBack, cause.PathBack.With(args{"size": full}))
	case large > 0:
		l.add(merge.Eaten, cause.VXLANEatenLarge.With(args{"size": large}))
	}
}

// sized looks for a local rule that explains why large packets are lost.
func (l *link) sized() {
	l.add(merge.LocalSize, l.local.selective(cause.ICMPFilteredFirewall, byLength, l.ends(), l.daemon.Port))
}

// detour finds a peer on the same subnet that is reached through a router. With NAT in between, equal subnets may be at different sites.
func (l *link) detour() {
	onLink, p := l.daemon.OnLink, &l.path
	if p.Relay.IsValid() || p.TLS || l.crossesNAT() {
		return
	}
	throughRouter := p.Remote.IsValid() && !onLink[p.Remote]
	if !throughRouter || len(p.Candidates) < 2 {
		return
	}
	for _, c := range p.Candidates {
		if c.Chosen || c.State != pathmtu.StateLost.String() && c.State != pathmtu.StateUnanswered.String() || !onLink[c.Remote] {
			continue
		}
		l.add(merge.Detour, cause.Detour.With(args{"direct": c.Remote, "routed": p.Remote, "local": c.Local, "port": l.daemon.Port}))
		return
	}
}

// size finds a path that is narrower than its device.
func (l *link) size() {
	p := &l.path
	at := slices.IndexFunc(p.Candidates, func(c vtep.CandidateStatus) bool { return c.Chosen && isReachable(c) })
	if at < 0 || !p.Settled || p.Learned != vtep.LearnedProbe || int(p.PathMTU) >= int(p.UnderlayMTU) {
		return
	}
	a := args{"size": int(p.PathMTU), "mtu": int(p.UnderlayMTU), "device": p.Device}
	if to := l.ends().Remote; p.Candidates[at].Untold {
		remote := cmp.Or(l.local.Remotes[to], &facts.Remote{Route: route.Route{Device: p.Device}})
		l.sized()
		a["node"], a["commands"] = l.local.Node, routeMTU(l.local.Snapshot, to, remote, int(p.PathMTU))
		l.add(merge.BlackHole, cause.ICMPFiltered.With(a))
		return
	}
	l.add(merge.Narrow, cause.PathNarrowPeer.With(a))
}
