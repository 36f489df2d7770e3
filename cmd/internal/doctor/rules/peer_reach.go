package rules

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// Silence returns a problem description if a peer has stopped answering path probes at all its addresses, and otherwise
// "".
func Silence(all []vtep.CandidateStatus) string {
	if !allAre(all, pathmtu.StateLost) && !slices.ContainsFunc(all, lostLastResort) {
		return ""
	}
	return "it does not answer path probes any more: is the host up, and is the UDP port of VXLAN open in the firewalls?"
}

// lostLastResort reports whether c passes NAT, a relay or TLS, and is still in use although it is lost. No other candidate answers then,
// and most of them never have.
func lostLastResort(c vtep.CandidateStatus) bool {
	indirect := !isDirectUDP(c) || c.Port != 0
	return indirect && c.Chosen && c.State == pathmtu.StateLost.String()
}

// allAre reports whether all candidates are in a state. A relay or a TLS connection counts only if it reaches the peer.
func allAre(all []vtep.CandidateStatus, state pathmtu.State) bool {
	return len(all) > 0 && !slices.ContainsFunc(all, func(c vtep.CandidateStatus) bool {
		counts := isDirectUDP(c) || isReachable(c)
		return counts && c.State != state.String()
	})
}

// failedTest reports whether nothing has come back since a test began. Probes count too: on a slow line, test packets return after the
// test has ended, and a node of 0.1.0 answers none.
func failedTest(p vtep.PathStatus, began time.Time) bool {
	confirmed := slices.ContainsFunc(p.Candidates, isReachable) && p.LearnedAt.After(began)
	return !began.IsZero() && len(p.Tests) > 0 && p.Tests[0].Back == 0 && !confirmed
}

// Undecided reports whether a peer has failed the test that began at a time, while its probes have not timed out yet.
func Undecided(p vtep.PathStatus, began time.Time) bool {
	return failedTest(p, began) && slices.ContainsFunc(p.Candidates, isReachable)
}

// reach finds out why a peer does not answer.
func (l *link) reach() {
	n, port := l.node, l.daemon.Port
	noRoute := allAre(l.path.Candidates, pathmtu.StateNoRoute)
	failsBothPlanes := failedTest(l.path, l.local.Tested) && n.Contact > facts.Answers
	reportedDown := n.Down && !l.has(pathmtu.StateReachable)
	unreachable := l.silent() || noRoute || failsBothPlanes || reportedDown
	alive := n.Contact == facts.Answers || n.Contact == facts.NotContacted && n.Alive
	if l.behindNAT() {
		l.reachBehindNAT(alive)
		return
	}
	if l.outside() || l.localCause(unreachable, alive) || unreachable && l.nat() {
		return
	}
	switch problem := cmp.Or(l.peer.Problem, Silence(l.path.Candidates)); {
	case unreachable && n.Contact == facts.Refuses:
		l.add(merge.Stopped, cause.NodeDownStopped.With(l.ports()))
	case unreachable && n.Contact == facts.Hangs:
		l.add(merge.Hung, cause.NodeDownHung.With(l.ports()))
	case unreachable && n.Contact == facts.Pings:
		l.add(merge.Filtered, cause.NodeDownFiltered.With(l.ports()))
	case unreachable && n.Contact == facts.Silent && n.Leads:
		l.add(merge.Unreachable, cause.NodeDownLeader.With(args{"leader": n.Name}))
	case unreachable && n.Contact == facts.Silent:
		l.add(merge.Unreachable, cause.NodeDown.With(nil))
	case l.silent() && alive && n.OtherPort != 0 && n.OtherPort != port:
		l.add(merge.OtherPort, cause.VXLANPortDiffers.With(args{"low": min(port, n.OtherPort), "high": max(port, n.OtherPort)}))
	case l.silent() && alive:
		l.add(merge.Closed, cause.VXLANPort.With(l.ports()))
	case n.Down && !alive:
	case problem != "" && (n.Name == "" || !l.has(pathmtu.StateReachable)):
		l.add(merge.Other, cause.PeerProblem.With(args{"problem": problem}))
	case n.Name == "" && l.peer.Heard.IsZero() && l.path.Sent > 0:
		l.add(merge.Other, cause.PeerSilent.With(l.ports()))
	}
	l.control()
}

// outside reports whether the peer is reachable only outside the allowed underlay.
func (l *link) outside() bool {
	c, is := l.daemon.Outside[l.address]
	if !is || l.has(pathmtu.StateReachable) {
		return false
	}
	l.add(merge.Local, cause.OutsideUnderlay.With(args{"problem": c.Problem, "commands": c.Remedy}))
	return true
}

// localCause reports whether this host itself keeps the peer from answering.
func (l *link) localCause(unreachable, alive bool) bool {
	var found cause.Cause
	if unreachable && !alive || allAre(l.path.Candidates, pathmtu.StateNoRoute) {
		found = l.local.route(l.ends(), l.daemon.Addresses)
	}
	if unreachable && !found.Found() {
		ports := []service{vxlanService(l.daemon.Port)}
		found = l.local.closed(cause.VXLANPortFirewall, l.ends(), ports...)
		if found.Found() && l.node.Name != "" { // one fix opens all that a node needs
			found = l.local.closed(cause.VXLANPortFirewall, l.ends(), append(ports, l.controlPorts()...)...)
		}
	}
	if unreachable && !found.Found() {
		found = l.local.ipsec(l.ends(), l.daemon.Port)
	}
	if l.silent() && alive && !found.Found() {
		found = l.local.routedByRule(l.ends(), l.daemon.Port)
	}
	if l.peer.Filtered && !found.Found() {
		_, advice, _ := strings.Cut(l.peer.Problem, ": ") // as `overlayctl peers` prints it
		found = cause.RPFilterPeer.With(args{"sysctl": l.local.reversePath(l.ends()), "advice": advice})
	}
	l.add(merge.Local, found)
	return found.Found()
}

func (l *link) controlPorts() []service {
	return []service{
		{Protocol: "tcp", Number: l.node.ControlPort},
		{Protocol: "udp", Number: l.node.GossipPort},
		{Protocol: "tcp", Number: l.node.GossipPort},
	}
}

func (l *link) controlClosed() bool {
	return l.has(pathmtu.StateReachable) && l.node.Contact > facts.Hangs
}

// control checks the ports of the control plane.
func (l *link) control() {
	n := l.node
	closed := n.Needed && l.controlClosed()
	suspect := closed || n.Needed && !l.local.Tested.IsZero() // this host does not notice a rule against incoming connections
	if suspect && !l.crossesNAT() {
		l.add(merge.LocalControl, l.local.closed(cause.ControlPortFirewall, l.ends(), l.controlPorts()[0]))
	}
	if closed {
		l.add(merge.Control, cause.ControlPort.With(l.ports()))
	}
	if !n.Down || n.Contact != facts.Answers {
		return
	}
	l.add(merge.LocalControl, l.local.closed(cause.NodeDownGossipFirewall, l.ends(), l.controlPorts()[1:]...))
	l.add(merge.Gossip, cause.NodeDownGossip.With(l.ports()))
}
