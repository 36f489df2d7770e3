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

// Health is this node's cluster status, collected without querying other nodes.
type Health struct {
	Manager     bool      // the node runs a Raft server
	Leader      bool      // the node is the Raft leader
	Led         bool      // managers only: a leader is known, which requires quorum
	Index       uint64    // index of the last change in the replica
	Confirmed   time.Time // when the replica was last confirmed up to date; zero = not since the daemon started
	Certificate time.Time // when its certificate expires
	Nodes       int       // number of nodes in the cluster
	Heard       int       // number of nodes that gossip reports alive
	Problems    int       // see Problems
	Split       bool      // the cluster has two leaders, each with its own quorum
}

// Health returns the node's status, or false outside a cluster.
func (n *Node) Health() (Health, bool) {
	m := n.member.Load()
	if m == nil {
		return Health{}, false
	}
	h := Health{
		Index: n.Tables().Index(), Confirmed: m.sync.Confirmed(), Certificate: m.creds.Load().NotAfter(),
		Nodes: n.Tables().NodeCount(), Problems: len(n.Findings()), Split: m.split.Split(),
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

// Alive returns the gossip liveness of each node. Nodes that gossip has not seen are omitted during its first minute
// and reported as dead afterwards.
func (n *Node) Alive() map[string]bool {
	if m := n.member.Load(); m != nil {
		return m.peers.Alive()
	}
	return map[string]bool{}
}

// Problems lists this node's control plane problems with their fixes.
func (n *Node) Problems() []string { return api.FindingLines(n.Findings()) }

// Findings returns Problems with their severity.
func (n *Node) Findings() []*overlaydv1.Finding { return n.findings(time.Now()) }

// findings returns the tracker's problems plus those that are computed on demand, such as certificate expiry.
func (n *Node) findings(now time.Time) []*overlaydv1.Finding {
	m := n.member.Load()
	if m == nil {
		return nil
	}
	out := api.FindingsOf(m.health.Problems())
	add := func(weight, check, problem, effect, fix string) {
		out = append(out, &overlaydv1.Finding{Weight: weight, Check: check, Problem: problem, Effect: effect, Remedy: fix})
	}
	skews := m.peers.Clocks.Skews(now)
	for _, at := range slices.Sorted(maps.Keys(skews)) {
		add(api.WeightRisk, "clock", fmt.Sprintf("the clock of this host is %v that of the manager at %s", skews[at], at),
			fmt.Sprintf("nodes refuse each other's new certificates when clocks are over %v apart", time.Hour),
			"synchronize both clocks, for example with `timedatectl set-ntp true`")
	}
	switch c := m.creds.Load(); {
	case m.health.Text(laterAuthority, "") != "": // the node needs a token, and a renewal would not help
	case !c.InTime(now):
		add(api.WeightLoss, "certificate", fmt.Sprintf("the other nodes refuse this one, whose certificate is valid from %s to %s, "+
			"while its clock says %s: it gets a new one as soon as a manager answers; "+
			"if that takes more than a minute, compare the clocks of the hosts, and see the log",
			stamp(c.NotBefore()), stamp(c.NotAfter()), stamp(now)), "", "")
	case now.After(c.NotAfter().Add(-c.NotAfter().Sub(c.NotBefore()) / lateRenewal)):
		add(api.WeightRisk, "certificate", fmt.Sprintf("the certificate of this node ends on %s, "+
			"and no manager has renewed it, which is due since %s", stamp(c.NotAfter()), stamp(c.RenewAt())),
			"the other nodes refuse this one from then on",
			"check its log for the renewal error, and make sure that this host can reach a manager")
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
	if free := fs.Bavail * uint64(fs.Bsize); err == nil && free < minFreeSpace && m.creds.Load().Role() == statev1.Role_ROLE_MANAGER {
		add(api.WeightRisk, "disk", fmt.Sprintf("%d MiB are free in %s", free>>20, n.cfg.Dir),
			"this manager takes no part in changes when the disk is full", fmt.Sprintf("make room, at least %d MiB", minFreeSpace>>20))
	}
	return out
}

const (
	// lateRenewal makes a renewal count as late in the last 1/lateRenewal of a certificate's lifetime. Renewal starts
	// after half of the lifetime.
	lateRenewal = 8
	// minFreeSpace is the free disk space, in bytes, that a manager needs. Snapshots and logs take several times the
	// size of the state.
	minFreeSpace = 64 << 20
	// lostChangesFor is how long the status reports lost changes.
	lostChangesFor = 24 * time.Hour
)

// stamp formats a time for display.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }
