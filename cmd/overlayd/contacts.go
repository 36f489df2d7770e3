package main

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/doctor/collect"
	"github.com/overlayd/overlayd/cmd/internal/doctor/rules"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep"
	"github.com/overlayd/overlayd/vtep/pathmtu"
)

// A contact costs a TLS handshake, and all nodes make their reports at once.
const (
	maxSilent  = 32 // nodes that are contacted because path probes or gossip fail
	maxSampled = 2  // further workers that a test contacts
)

// decideTime is how long after the start of a test a report waits for undecided paths. Other nodes wait 8 s for the report.
const decideTime = 6 * time.Second

// leaderTime limits the question for the leader. The silent manager always uses it up.
const leaderTime = 500 * time.Millisecond

// contact is another node of the cluster.
type contact struct {
	facts.Node
	id        string
	manager   bool
	behindNAT bool
	answers   func(context.Context) bool
}

// contacts are the other nodes in one report, by the address that names them as a peer.
type contacts map[netip.Addr]*contact

func pathsByPeer(paths []vtep.PathStatus) map[netip.Addr]vtep.PathStatus {
	out := map[netip.Addr]vtep.PathStatus{}
	for _, p := range paths {
		out[p.Peer] = p
	}
	return out
}

func newContacts(cp *controlplane.Node, paths []vtep.PathStatus) contacts {
	id, _ := cp.Self()
	t, alive, byPeer, all := cp.Tables(), cp.Alive(), pathsByPeer(paths), contacts{}
	for _, x := range t.Nodes() {
		if x.Id == id || len(state.Addresses(x)) == 0 {
			continue
		}
		up, heard := alive[x.Id]
		c := &contact{
			Node: facts.Node{
				Name:        x.Name,
				Alive:       up,
				Down:        heard && !up,
				ControlPort: uint16(x.ControlPort),
				GossipPort:  uint16(x.GossipPort),
			},
			id: x.Id, behindNAT: x.BehindNat,
			manager: x.Role == statev1.Role_ROLE_MANAGER, answers: func(ctx context.Context) bool { return cp.Answers(ctx, x) },
		}
		all[state.Identity(x)] = c
		if x.VxlanPort != t.Node(id).GetVxlanPort() {
			c.OtherPort = uint16(x.VxlanPort)
		}
		c.Needed = c.manager || t.Node(id).GetRole() == statev1.Role_ROLE_MANAGER ||
			slices.ContainsFunc(byPeer[state.Identity(x)].Networks, func(name string) bool { return t.NetworkByName(name).GetEncrypted() })
	}
	return all
}

// reach contacts the silent nodes that it has not contacted yet. A test adds the managers and some workers.
func (all contacts) reach(ctx context.Context, paths []vtep.PathStatus, isSilent func(vtep.PathStatus) bool, test bool) {
	var asking sync.WaitGroup
	defer asking.Wait()
	byPeer, silent, sampled := pathsByPeer(paths), 0, 0
	for address, c := range all { // in random order
		switch p := byPeer[address]; {
		case c.Contact != facts.NotContacted:
			continue
		case (c.Down || isSilent(p)) && silent < maxSilent:
			silent++
		case test && c.manager:
		case test && sampled < maxSampled:
			sampled++
		default:
			continue
		}
		at := address
		if p := byPeer[address]; !p.Relay.IsValid() {
			at = cmp.Or(p.Remote, address)
		}
		asking.Go(func() { c.Contact = c.reachAt(ctx, at) })
	}
}

// reachAt asks the node, and probes an address if it does not answer. Behind NAT, that would only show what its router does.
func (c *contact) reachAt(ctx context.Context, a netip.Addr) facts.Contact {
	switch {
	case !c.behindNAT:
		return collect.Reach(ctx, netip.AddrPortFrom(a, c.ControlPort), func() bool { return c.answers(ctx) })
	case c.answers(ctx):
		return facts.Answers
	}
	return facts.Silent
}

// confirm contacts the nodes that failed the test that began at a time. It waits for late probe replies and for probes that have
// not timed out yet, and returns the paths.
func (all contacts) confirm(ctx context.Context, began time.Time, paths func() []vtep.PathStatus) []vtep.PathStatus {
	const timeout, every = time.Second, 100 * time.Millisecond
	end := time.Now().Add(timeout)
	all.reach(ctx, paths(), func(p vtep.PathStatus) bool { return unanswered(p) || len(p.Tests) > 0 && p.Tests[0].Back == 0 }, false)
	// A stalled node may have answered only now. Its port counts as closed only if it misses the probes after that too.
	answersButSilent := func(p vtep.PathStatus) bool {
		c := all[p.Peer]
		return c != nil && c.Contact == facts.Answers && unanswered(p)
	}
	if slices.ContainsFunc(paths(), answersButSilent) {
		end = time.Now().Add(timeout)
	}
	for {
		now := paths()
		someSilent := slices.ContainsFunc(now, func(p vtep.PathStatus) bool { return all[p.Peer] != nil && unanswered(p) })
		someUndecided := slices.ContainsFunc(now, func(p vtep.PathStatus) bool { return rules.Undecided(p, began) })
		waits := someSilent && !time.Now().After(end) || someUndecided && time.Since(began) < decideTime
		if !waits || !loop.Sleep(ctx, every) {
			return now
		}
	}
}

// findLeader asks the other managers whether they follow one that is silent here.
func (all contacts) findLeader(ctx context.Context, cp *controlplane.Node) {
	silent := map[string]*contact{}
	for _, c := range all {
		if c.manager && c.Contact == facts.Silent {
			silent[c.id] = c
		}
	}
	if len(silent) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaderTime)
	defer cancel()
	raft, _ := cp.Raft(ctx) // without an answer, no leader is known
	if c := silent[raft.Leader]; c != nil {
		c.Leads = true
	}
}

// oneWay reports whether a manager answers requests while a node answers no path probes, as they do behind NAT.
func (all contacts) oneWay(paths []vtep.PathStatus) bool {
	for _, c := range all {
		if c.manager && c.Contact == facts.Answers {
			return slices.ContainsFunc(paths, unanswered)
		}
	}
	return false
}

func unanswered(p vtep.PathStatus) bool {
	return rules.Silence(p.Candidates) != "" || p.Settled && !slices.ContainsFunc(p.Candidates, func(c vtep.CandidateStatus) bool {
		return c.State == pathmtu.StateReachable.String() || c.State == vtep.StateNotProbed
	})
}

func (all contacts) nodes() map[netip.Addr]facts.Node {
	out := map[netip.Addr]facts.Node{}
	for a, c := range all {
		out[a] = c.Node
	}
	return out
}
