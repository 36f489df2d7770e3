package controlplane

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
)

// Health is what this node knows of its part in the cluster without asking others.
type Health struct {
	Manager     bool      // it runs a Raft server
	Leader      bool      // it leads
	Led         bool      // on a manager: it knows a leader, as it does while the managers have a majority
	Index       uint64    // of the last change in its replica
	Confirmed   time.Time // when its replica was last found complete; zero = not since the daemon started
	Certificate time.Time // when its certificate expires
	Nodes       int       // of the cluster
	Heard       int       // number of these that gossip reaches
	Problems    int       // see Problems
}

// Health returns false on a node that is in no cluster.
func (n *Node) Health() (Health, bool) {
	m := n.member.Load()
	if m == nil {
		return Health{}, false
	}
	h := Health{
		Index: n.Tables().Index(), Confirmed: m.sync.Confirmed(), Certificate: m.creds.Load().NotAfter(),
		Nodes: len(n.Tables().Nodes()), Problems: len(n.Findings()),
	}
	if s := m.manager.Server(); s != nil {
		leader, _ := s.Raft.Leader()
		h.Manager, h.Leader, h.Led = true, s.Raft.IsLeader(), leader != ""
	}
	for _, alive := range m.peers.Alive() {
		if alive {
			h.Heard++
		}
	}
	return h, true
}

// Alive returns, for each node known to the gossip, whether it is alive. Nodes that the gossip does not know are
// missing from the result during its first minute, and count as not alive afterwards.
func (n *Node) Alive() map[string]bool {
	if m := n.member.Load(); m != nil {
		return m.peers.Alive()
	}
	return map[string]bool{}
}

// Problems lists what is wrong with this node's part in the cluster, with remedies.
func (n *Node) Problems() []string { return api.FindingLines(n.Findings()) }

// Findings returns Problems with their severity.
func (n *Node) Findings() []*overlaydv1.Finding { return n.findings(time.Now()) }

// findings adds the problems that depend on the time, or that nothing reports, to those of the tracker.
func (n *Node) findings(now time.Time) []*overlaydv1.Finding {
	m := n.member.Load()
	if m == nil {
		return nil
	}
	out := api.FindingsOf(m.health.Problems())
	add := func(weight, check, problem, effect, remedy string) {
		out = append(out, &overlaydv1.Finding{Weight: weight, Check: check, Problem: problem, Effect: effect, Remedy: remedy})
	}
	skews := m.peers.Clocks.Skews(now)
	for _, at := range slices.Sorted(maps.Keys(skews)) {
		add(api.WeightRisk, "clock", fmt.Sprintf("the clock of this host is %v that of the manager at %s", skews[at], at),
			fmt.Sprintf("nodes refuse each other's new certificates when clocks are over %v apart", time.Hour), "set both clocks, such as by `timedatectl set-ntp true`")
	}
	switch c := m.creds.Load(); {
	case m.health.Text(otherAuthority, "") != "": // the node needs a token, and a renewal would not help
	case !c.InTime(now):
		add(api.WeightLoss, "certificate", fmt.Sprintf("the other nodes refuse this one, whose certificate is valid from %s to %s, while its clock says %s: it gets a new one as soon as a manager answers; if that takes more than a minute, compare the clocks of the hosts, and see the log",
			stamp(c.NotBefore()), stamp(c.NotAfter()), stamp(now)), "", "")
	case now.After(c.NotAfter().Add(-c.NotAfter().Sub(c.NotBefore()) / lateRenewal)):
		add(api.WeightRisk, "certificate", fmt.Sprintf("the certificate of this node ends on %s, and no manager has renewed it, which is due since %s", stamp(c.NotAfter()), stamp(c.RenewAt())),
			"the other nodes refuse this one from then on", "see in its log why it cannot be renewed, and have this host reach a manager")
	}
	if at := m.manager.LostChanges(); at != nil && time.Since(*at) < lostChangesFor {
		add(api.WeightLoss, "changes_lost", fmt.Sprintf("on %s %s", stamp(*at), manager.LostChangesText), "", "")
	}
	if s := m.manager.Server(); s != nil {
		if err := s.Raft.Err(); err != nil {
			add(api.WeightRisk, "manager", err.Error(), "", "")
		}
	}
	var fs unix.Statfs_t
	err := unix.Statfs(n.cfg.Dir, &fs)
	if free := fs.Bavail * uint64(fs.Bsize); err == nil && free < leastRoom && m.creds.Load().Role() == statev1.Role_ROLE_MANAGER {
		add(api.WeightRisk, "disk", fmt.Sprintf("%d MiB are free in %s", free>>20, n.cfg.Dir), "this manager takes no part in changes when the disk is full", fmt.Sprintf("make room, at least %d MiB", leastRoom>>20))
	}
	return out
}

const (
	// lateRenewal is the last part of a certificate's life, in which it should have been renewed: renewal begins
	// after half of it.
	lateRenewal = 8
	// leastRoom is how many free bytes a manager needs on its disk. Snapshots and logs take a multiple of the state.
	leastRoom = 64 << 20
	// lostChangesFor is how long the status reports lost changes.
	lostChangesFor = 24 * time.Hour
)

// stamp formats a time for people.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
