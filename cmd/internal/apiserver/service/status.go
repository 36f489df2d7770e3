package service

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/version/clusterversion"
)

// GetClusterStatus returns what this node knows of the cluster's health.
func (s *Service) GetClusterStatus(
	ctx context.Context, _ *overlaydv1.GetClusterStatusRequest,
) (*overlaydv1.GetClusterStatusResponse, error) {
	st, findings, err := s.examine(ctx)
	if err != nil {
		return nil, err
	}
	st.Problems = api.FindingLines(findings)
	return &overlaydv1.GetClusterStatusResponse{Status: st}, nil
}

// Findings returns the problems with the cluster and this host's membership that this node knows of.
func (s *Service) Findings(ctx context.Context) []*overlaydv1.Finding {
	_, findings, _ := s.examine(ctx) // fails only outside a cluster
	// The status of the cluster leaves clear text out, because scripts take any of its problems for a failure.
	return append(findings, s.clearTextFindings()...)
}

// findingList collects findings in the order in which they are shown.
type findingList []*overlaydv1.Finding

func (l *findingList) add(id cause.ID, args cause.Args, subjects ...string) {
	f := id.With(args).Finding()
	f.Subjects = subjects
	*l = append(*l, f)
}

// examine returns the status without its problems, and the problems.
func (s *Service) examine(ctx context.Context) (*overlaydv1.ClusterStatus, []*overlaydv1.Finding, error) {
	self, cluster := s.cp.Self()
	if self == "" {
		return nil, nil, api.ErrNotMember()
	}
	t := s.cp.Tables()
	findings := s.localFindings()

	soon, cancel := context.WithTimeout(ctx, freshTime)
	defer cancel()
	raft, raftErr := s.cp.Raft(soon)
	st := &overlaydv1.ClusterStatus{
		ClusterId: cluster, Term: raft.Term, RaftIndex: raft.Index, ReplicaIndex: t.Index(),
		Nodes: uint64(len(t.Nodes())), Networks: uint64(len(t.Networks())), Endpoints: containers(t.Endpoints("", "")),
	}
	if n := t.Node(self); n != nil {
		st.Node = s.show(n, raft)
	}
	if t.Settings().EncryptNetworks {
		st.EncryptNetworks = new(true)
	}
	st.Rules = s.rules(soon)
	st.Authority = s.authority(soon)
	if raftErr != nil {
		findings.add(cause.ClusterManagersSilent, cause.Args{"error": strings.ReplaceAll(convert.ErrorText(raftErr), "\n", "; ")})
	}
	if behind := s.behind(ctx, raft.Index); behind > 0 {
		findings.add(cause.ClusterChangesUnheard, cause.Args{"changes": behind, "one": behind == 1, "port": st.GetNode().GetControlPort()})
	}

	alive := s.cp.Alive()
	troubled := s.showManagers(st, raft, self)
	// A leader without a majority steps down within seconds, so a known leader proves a quorum. Gossip proves less:
	// it may have just started on this node.
	st.Quorum = st.LeaderId != ""
	if !st.Quorum {
		findings = append(s.addressChanged(self), findings...)
	}
	findings.addRaft(st, troubled, countVoters(raft, alive), raftErr == nil)
	if down := s.down(alive, raft); down.Found() {
		findings = append(findings, down.Finding())
	}
	return st, findings, nil
}

// localFindings returns the problems that this node knows of without asking a manager.
func (s *Service) localFindings() (findings findingList) {
	for _, text := range s.cp.Doubles() {
		findings.add(cause.ClusterNodeCopied, cause.Args{"error": text})
	}
	if host, able := s.host.(UplinkHost); able {
		findings = append(host.Uplinks().Findings(), findings...)
	}
	findings = slices.Concat(findings, s.cp.Findings(), s.agent.Findings(), s.hiddenServers(s.cp.Tables().Networks()...))
	for _, problems := range s.others {
		for _, text := range problems() {
			findings.add(cause.ClusterDocker, cause.Args{"error": text})
		}
	}
	return findings
}

// troubledManager is another manager that does not answer this node, or that reports a failure.
type troubledManager struct {
	name, trouble string
	leads         bool
}

// showManagers adds the managers and the leader to st. It returns those in trouble, except this node, which reports its own problems.
func (s *Service) showManagers(st *overlaydv1.ClusterStatus, raft controlplane.RaftStatus, self string) (troubled []troubledManager) {
	t := s.cp.Tables()
	for _, x := range raft.Servers {
		m := &overlaydv1.Manager{Id: x.ID, Name: t.Node(x.ID).GetName(), Address: x.Address, Voter: x.Voter, Status: api.ManagerUnreachable}
		leads := x.ID == raft.Leader
		switch {
		case leads:
			m.Status = api.ManagerLeader
			st.LeaderId, st.Leader = x.ID, m.Name
		case x.Trouble == "":
			m.Status = api.ManagerReachable
		}
		st.Managers = append(st.Managers, m)
		if x.Trouble != "" && x.ID != self {
			troubled = append(troubled, troubledManager{name: cmp.Or(m.Name, m.Id), trouble: x.Trouble, leads: leads})
		}
	}
	return troubled
}

// voterCount describes the managers that have a vote in Raft.
type voterCount struct {
	total, reached int
	unheard        bool // gossip has no state for one of those that were not reached
}

func countVoters(raft controlplane.RaftStatus, alive map[string]bool) (c voterCount) {
	for _, x := range raft.Servers {
		if !x.Voter {
			continue
		}
		c.total++
		if x.Trouble == "" {
			c.reached++
		} else if _, heard := alive[x.ID]; !heard {
			c.unheard = true
		}
	}
	return c
}

// addRaft adds the findings about the leader, the quorum and the followers. answered is true if a manager has sent its Raft status.
func (l *findingList) addRaft(st *overlaydv1.ClusterStatus, troubled []troubledManager, voters voterCount, answered bool) {
	for _, m := range troubled {
		if m.leads { // a majority still hears it
			l.add(cause.ClusterLeaderUnreachable, cause.Args{"manager": m.name, "error": m.trouble}, m.name)
		}
	}
	needed := voters.total/2 + 1
	switch {
	case voters.total == 0 && answered && !st.Quorum:
		l.add(cause.ClusterNoRaftLog, nil)
	case voters.total == 0: // the voters are unknown
	case !st.Quorum && voters.reached < needed:
		l.add(cause.ClusterNoQuorum, cause.Args{
			"reached": voters.reached,
			"voters":  voters.total,
			"needed":  needed,
			"unheard": voters.unheard,
		})
	case !st.Quorum:
		l.add(cause.ClusterNoLeader, nil)
	case voters.total == 2 && len(st.Managers) == 2:
		l.add(cause.ClusterTwoManagers, nil)
	}
	noSpare := st.Quorum && voters.reached == needed
	for _, m := range troubled {
		if !m.leads {
			l.add(cause.ClusterManagerBroken, cause.Args{"manager": m.name, "error": m.trouble, "no_spare": noSpare}, m.name)
		}
	}
}

// behind waits briefly for the replica to reach index, and returns how many changes it still lacks.
func (s *Service) behind(ctx context.Context, index uint64) uint64 {
	ctx, cancel := context.WithTimeout(ctx, raftTime)
	defer cancel()
	loop.Until(ctx, 10*time.Millisecond, func() bool { return s.cp.Tables().Index() >= index })
	return index - min(index, s.cp.Tables().Index())
}

// down describes the nodes that gossip does not reach. Managers that do not work are listed separately.
func (s *Service) down(alive map[string]bool, raft controlplane.RaftStatus) cause.Cause {
	self, _ := s.cp.Self()
	var names []string
	for _, n := range s.cp.Tables().Nodes() {
		if up, heard := alive[n.Id]; heard && !up && n.Id != self && troubled(raft, n.Id) == "" {
			names = append(names, n.Name)
		}
	}
	if len(names) == 0 {
		return cause.Cause{}
	}
	if others := len(s.cp.Tables().Nodes()) - 1; len(names) == others && others > 1 {
		return cause.ClusterNodeDownAll.With(nil)
	}
	return cause.ClusterNodeDown.With(cause.Args{"down": agent.FirstOf(names, 5), "one": len(names) == 1})
}

// rules returns the cluster version and the upgrade's progress. It queries other nodes only during an upgrade.
func (s *Service) rules(ctx context.Context) *overlaydv1.Rules {
	out := &overlaydv1.Rules{Version: s.cp.Tables().Rules(), Newest: s.cp.NewestRules(), FinishVersion: s.cp.NewestRules()}
	if s.cp.Tables().Index() > 0 { // an empty replica does not know the version
		out.RollbackReleases = clusterversion.Releases(out.Version)
	}
	if out.Version >= min(out.Newest, convert.ServiceRules) {
		out.Newest = out.Version // later versions wait for their first use, so no upgrade is pending
		return out
	}
	all, err := s.cp.Rules(ctx)
	if err != nil {
		s.log.Debug("cannot ask the nodes which cluster versions they support", "error", err)
	}
	for _, k := range all {
		if k.Rules < out.Newest {
			out.Missing = append(out.Missing, &overlaydv1.NodeRules{Node: k.Node.Name, NodeId: k.Node.Id, Newest: k.Rules})
		}
	}
	slices.SortFunc(out.Missing, func(a, b *overlaydv1.NodeRules) int { return cmp.Compare(a.Node, b.Node) })
	return out
}
