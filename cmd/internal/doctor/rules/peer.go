package rules

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/merge"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/probe"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

var _ = register(peers, withDaemon(peerSymptoms))

// peerSymptoms reports what is wrong between overlayd and each of its peers.
func peerSymptoms(s *facts.Snapshot, d *facts.Daemon, r *report) {
	own := newLocal(s)
	all := links(d, own)
	for _, l := range all {
		own.peers = append(own.peers, l.paths()...)
	}
	// Workers need not reach each other's control ports. But if a needed one is closed, the others tell which host is at fault.
	controlFails := slices.ContainsFunc(all, func(l *link) bool { return l.node.Needed && l.controlClosed() })
	for _, l := range all {
		l.node.Needed = l.node.Needed || controlFails
		l.reach()
		if len(l.symptoms) == 0 && Undecided(l.path, s.Tested) {
			l.add(merge.Other, cause.PeerUndecided.With(l.ports()))
		}
		l.quality()
		r.Symptoms = append(r.Symptoms, l.symptoms...)
	}
	if !s.Tested.IsZero() {
		r.Paths = pathTest(s.Node, all)
	}
}

// pathTest sorts the other nodes by the fate of the test packets that look most like a container's.
func pathTest(node string, all []*link) *overlaydv1.PathTest {
	out := &overlaydv1.PathTest{Node: node}
	for _, l := range all {
		back := func(shape probe.Shape, full bool) (came, sent bool) {
			i := slices.IndexFunc(l.path.Tests, func(r pathmtu.TestResult) bool { return r.Shape == shape && r.Full == full })
			return i >= 0 && l.path.Tests[i].Back > 0, i >= 0
		}
		plain, tested := back(probe.ShapePlain, false)
		small, followed := back(probe.ShapeVXLAN, false)
		plainFull, _ := back(probe.ShapePlain, true)
		full, _ := back(probe.ShapeVXLAN, true)
		// If only large packets of both shapes are lost, the way back may just be narrower. The peer's own test covers that.
		switch {
		case l.node.Name == "" || !tested:
		case full:
			out.Reached = append(out.Reached, l.node.Name)
		case !plain, followed && !small, plainFull:
			out.Lost = append(out.Lost, l.node.Name)
		}
	}
	return out
}

// link is what this host knows of one peer. Each of its parts may be zero.
type link struct {
	daemon   *facts.Daemon
	local    *local
	address  netip.Addr
	node     facts.Node
	path     vtep.PathStatus
	peer     vtep.PeerStatus
	symptoms []*peerv1.Symptom
}

func links(d *facts.Daemon, own *local) []*link {
	all := map[netip.Addr]*link{}
	of := func(a netip.Addr) *link {
		all[a] = cmp.Or(all[a], &link{daemon: d, local: own, address: a})
		return all[a]
	}
	for a, n := range d.Nodes {
		of(a).node = n
	}
	for _, p := range d.Paths {
		of(p.Peer).path = p
	}
	for _, p := range d.Peers {
		of(p.Address).peer = p
	}
	return slices.SortedFunc(maps.Values(all), func(a, b *link) int { return a.address.Compare(b.address) })
}

// add reports a symptom, unless found is zero.
func (l *link) add(kind string, found cause.Cause) {
	if !found.Found() {
		return
	}
	l.symptoms = append(l.symptoms, &peerv1.Symptom{
		Kind: kind, Peer: cmp.Or(l.node.Name, l.address.String()), Address: l.address.String(), Heard: l.path.Heard.After(l.local.Tested),
		Finding: found.Finding(),
	})
}

// answersBy reports whether the peer answers on a candidate of some kind.
func (l *link) answersBy(kind func(vtep.CandidateStatus) bool) bool {
	return slices.ContainsFunc(l.path.Candidates, func(c vtep.CandidateStatus) bool { return kind(c) && isReachable(c) })
}

func isReachable(c vtep.CandidateStatus) bool { return c.State == pathmtu.StateReachable.String() }

func (l *link) has(state pathmtu.State) bool {
	return slices.ContainsFunc(l.path.Candidates, func(c vtep.CandidateStatus) bool { return c.State == state.String() })
}

// silent reports whether probes get no answer although they should. A peer that sends frames but no probes has them turned off.
func (l *link) silent() bool {
	probes := !l.path.Heard.IsZero() || l.node.Name != "" && l.peer.Heard.IsZero()
	neverAnswered := l.has(pathmtu.StateUnanswered) && l.path.Settled && probes
	return !l.has(pathmtu.StateReachable) && (l.has(pathmtu.StateLost) || neverAnswered)
}

func (l *link) ends() ends {
	return ends{Local: l.path.Local, Remote: cmp.Or(l.path.Remote, l.address), Device: l.path.Device}
}

// paths returns the current path first. The peer may send from any of its other addresses too.
func (l *link) paths() []underlayPeer {
	if l.behindNAT() { // the host's rules cannot name its addresses
		return nil
	}
	out := []underlayPeer{{ends: l.ends(), Node: l.node.Name != ""}}
	for _, c := range l.path.Candidates {
		if c.Remote != out[0].Remote {
			out = append(out, underlayPeer{ends: ends{Local: c.Local, Remote: c.Remote, Device: l.path.Device}, Node: out[0].Node})
		}
	}
	return out
}

// ports returns the three ports of the peer as arguments.
func (l *link) ports() args {
	return args{"port": l.daemon.Port, "control_port": l.node.ControlPort, "gossip_port": l.node.GossipPort}
}
