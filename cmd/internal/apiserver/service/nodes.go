package service

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/doctor/cause"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/clusterversion"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// freshTime is how long a listing waits for the managers.
	freshTime = 1500 * time.Millisecond
	// raftTime is how long a listing waits for a manager's Raft status.
	raftTime = time.Second
)

// agreed refreshes the replica before a change that depends on it.
func (s *Service) agreed(ctx context.Context) error { return convert.APIError(s.cp.Fresh(ctx)) }

// fresh refreshes the replica before a listing. Without a leader the listing shows the stale replica, because operators
// need it most during an outage.
func (s *Service) fresh(ctx context.Context) error {
	if self, _ := s.cp.Self(); self == "" {
		return api.ErrNotMember()
	}
	soon, cancel := context.WithTimeout(ctx, freshTime)
	defer cancel()
	if err := s.cp.Fresh(soon); err != nil {
		s.log.Warn("no manager answers; listing this node's replica, which may be stale", "error", err)
	}
	return ctx.Err()
}

func controlOf(n *statev1.Node) string {
	return netip.AddrPortFrom(state.Addresses(n)[0], uint16(n.ControlPort)).String()
}

func roleOf(s string) statev1.Role {
	switch s {
	case api.RoleManager:
		return statev1.Role_ROLE_MANAGER
	case api.RoleWorker:
		return statev1.Role_ROLE_WORKER
	}
	return statev1.Role_ROLE_UNSPECIFIED
}

// show converts a node for the API.
func (s *Service) show(n *statev1.Node, raft controlplane.RaftStatus) *overlaydv1.Node {
	self, _ := s.cp.Self()
	out := &overlaydv1.Node{
		Id: n.Id, Name: n.Name, Role: api.RoleWorker, Availability: api.AvailabilityActive, Status: api.NodeUnknown,
		ControlPort: n.ControlPort, GossipPort: n.GossipPort, VxlanPort: n.VxlanPort,
		Endpoints: containers(s.cp.Tables().Endpoints("", n.Id)), Joined: n.Joined, Self: n.Id == self,
	}
	out.Addresses = convert.Texts(state.Addresses(n))
	if out.Self {
		out.VxlanPort = uint32(s.cp.VXLANPort()) // the configuration may have changed since the node joined
	}
	if n.Role == statev1.Role_ROLE_MANAGER {
		out.Role = api.RoleManager
	}
	if n.Availability == statev1.Availability_AVAILABILITY_DRAIN {
		out.Availability = api.AvailabilityDrain
	}
	alive, heard := s.cp.Alive()[n.Id]
	switch {
	case n.Id == self || alive:
		out.Status = api.NodeReady
	case heard:
		out.Status = api.NodeDown
		out.Problem = "gossip does not reach it; its endpoints stay until it is removed"
	}
	if len(out.Addresses) == 0 {
		out.Problem = "another node has its address now, and it has not said where it is: remove it if it is gone"
	}
	if n.Role == statev1.Role_ROLE_MANAGER {
		switch {
		case raft.Leader == n.Id:
			out.ManagerStatus = api.ManagerLeader
		case troubled(raft, n.Id) != "":
			out.ManagerStatus = api.ManagerUnreachable
			out.Problem = cmp.Or(out.Problem, "it does not work as a manager: "+troubled(raft, n.Id))
		case out.Status == api.NodeReady:
			out.ManagerStatus = api.ManagerReachable
		case out.Status == api.NodeDown:
			out.ManagerStatus = api.ManagerUnreachable
		}
	}
	return out
}

// troubled returns why a manager takes no part in Raft; "" if it does, or if that is not known.
func troubled(raft controlplane.RaftStatus, id string) string {
	for _, x := range raft.Servers {
		if x.ID == id {
			return x.Trouble
		}
	}
	return ""
}

// raft returns the Raft status, which is empty if no manager responds.
func (s *Service) raft(ctx context.Context, wait time.Duration) controlplane.RaftStatus {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	st, err := s.cp.Raft(ctx)
	if err != nil {
		s.log.Debug("cannot get the Raft status from a manager", "error", err)
	}
	return st
}

// ListNodes returns the members.
func (s *Service) ListNodes(ctx context.Context, _ *overlaydv1.ListNodesRequest) (*overlaydv1.ListNodesResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	return &overlaydv1.ListNodesResponse{Nodes: s.showNodes(ctx)}, nil
}

// showNodes returns all nodes, sorted by name.
func (s *Service) showNodes(ctx context.Context) (out []*overlaydv1.Node) {
	raft := s.raft(ctx, raftTime)
	for _, n := range s.cp.Tables().Nodes() {
		out = append(out, s.show(n, raft))
	}
	slices.SortFunc(out, func(a, b *overlaydv1.Node) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// GetNode returns one member.
func (s *Service) GetNode(ctx context.Context, req *overlaydv1.GetNodeRequest) (*overlaydv1.GetNodeResponse, error) {
	if err := s.fresh(ctx); err != nil {
		return nil, err
	}
	n, err := FindNode(s.cp.Tables(), "node", req.Node)
	if err != nil {
		return nil, err
	}
	return &overlaydv1.GetNodeResponse{Node: s.show(n, s.raft(ctx, raftTime))}, nil
}

// UpdateNode changes a member.
func (s *Service) UpdateNode(ctx context.Context, req *overlaydv1.UpdateNodeRequest) (*overlaydv1.UpdateNodeResponse, error) {
	// The managers may be out of reach until this node uses its new underlay.
	local := len(req.Underlay) > 0 || len(req.Advertise) > 0
	if self, _ := s.cp.Self(); !local || self == "" {
		if err := s.agreed(ctx); err != nil {
			return nil, err
		}
	}
	n, err := FindNode(s.cp.Tables(), "node", req.Node)
	if err != nil {
		return nil, err
	}
	if len(req.Underlay) > 0 && len(req.Advertise) == 0 {
		if err := s.setUnderlay(n, req.Underlay); err != nil {
			return nil, err
		}
		if req.Role == "" && req.Availability == "" && req.Name == "" {
			return &overlaydv1.UpdateNodeResponse{Node: s.show(n, s.raft(ctx, raftTime))}, nil
		}
	}
	u := &statev1.UpdateNode{Id: n.Id, Role: roleOf(req.Role), Name: req.Name}
	switch req.Availability {
	case api.AvailabilityActive:
		u.Availability = statev1.Availability_AVAILABILITY_ACTIVE
	case api.AvailabilityDrain:
		u.Availability = statev1.Availability_AVAILABILITY_DRAIN
	}
	if self, _ := s.cp.Self(); req.Name != "" && s.cp.Tables().Node(self).GetRole() == statev1.Role_ROLE_WORKER {
		return nil, api.Errorf(api.Refused, "name", "only managers change names: run `overlayctl node update %s --name %s` on one of them", n.Name, req.Name)
	}
	end := func(bool) {}
	if len(req.Advertise) > 0 {
		end, err = s.readdress(u, n.Name, req)
		if err != nil {
			return nil, err
		}
	}
	res, err := s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: u}})
	end(err == nil)
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.UpdateNodeResponse{Node: s.show(res.Node, s.raft(ctx, raftTime))}, nil
}

// readdress switches this host to new addresses and adds them to the command u. end must be called, and reverts the local change
// unless keep is set.
func (s *Service) readdress(u *statev1.UpdateNode, name string, req *overlaydv1.UpdateNodeRequest) (end func(keep bool), err error) {
	if self, _ := s.cp.Self(); u.Id != self {
		return nil, api.Errorf(api.Refused, "advertise", "%s is another host, and only it knows its addresses: run this there", name)
	}
	configured := req.Advertise
	if api.FollowsHost(configured) {
		configured = nil
	}
	p, err := s.place(uplink.Request{Advertise: configured, Remotes: s.joinedThrough(), Underlay: req.Underlay})
	if err != nil {
		return nil, err
	}
	was := s.cp.Choice()
	end = func(keep bool) {
		if !keep {
			if err := s.cp.SetChoice(was); err != nil {
				s.log.Warn("cannot save that this node keeps its addresses", "error", err)
			}
		}
		p.end(keep)
		s.agent.SelfChanged.Notify()
	}
	// Store this before the managers know, or Addresses would revert it.
	err = p.begin()
	if err == nil {
		err = s.cp.SetChoice(p.choice)
	}
	if err == nil {
		err = s.agent.Move(p.addresses)
	}
	if err != nil {
		end(false)
		return nil, err
	}
	s.cp.Readdressed(p.addresses)
	u.Addresses = convert.Texts(p.addresses)
	return end, nil
}

// RemoveNode takes a member out of the cluster.
func (s *Service) RemoveNode(ctx context.Context, req *overlaydv1.RemoveNodeRequest) (*overlaydv1.RemoveNodeResponse, error) {
	if err := s.agreed(ctx); err != nil {
		return nil, err
	}
	n, err := FindNode(s.cp.Tables(), "node", req.Node)
	if err != nil {
		return nil, err
	}
	shown := s.show(n, controlplane.RaftStatus{})
	switch {
	case shown.Self:
		return nil, api.Errorf(api.Refused, "node", "%s is this node: use `overlayctl leave`", n.Name)
	case req.Force:
	case shown.Status == api.NodeReady:
		return nil, api.Errorf(api.InUse, "node", "%s is up: run `overlayctl leave` there, or use --force", n.Name)
	case n.Role == statev1.Role_ROLE_MANAGER:
		return nil, api.Errorf(api.InUse, "node", "%s is a manager: demote it first with `overlayctl node demote %s`, or use --force", n.Name, n.Name)
	}
	_, err = s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveNode{RemoveNode: &statev1.RemoveNode{Id: n.Id, Force: req.Force}}})
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.RemoveNodeResponse{}, nil
}

// GetClusterStatus returns what this node knows of the cluster's health.
func (s *Service) GetClusterStatus(ctx context.Context, _ *overlaydv1.GetClusterStatusRequest) (*overlaydv1.GetClusterStatusResponse, error) {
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
	return findings
}

// examine returns the status without its problems, and the problems.
func (s *Service) examine(ctx context.Context) (*overlaydv1.ClusterStatus, []*overlaydv1.Finding, error) {
	self, cluster := s.cp.Self()
	if self == "" {
		return nil, nil, api.ErrNotMember()
	}
	var findings []*overlaydv1.Finding
	add := func(id cause.ID, args cause.Args, subjects ...string) {
		f := id.With(args).Finding()
		f.Subjects = subjects
		findings = append(findings, f)
	}
	t := s.cp.Tables()
	for _, text := range s.cp.Doubles() {
		add(cause.ClusterNodeCopied, cause.Args{"error": text})
	}
	if host, able := s.host.(UplinkHost); able {
		findings = append(host.Uplinks().Findings(), findings...)
	}
	findings = slices.Concat(findings, s.cp.Findings(), s.agent.Findings(), s.hiddenServers(t.Networks()...))
	for _, problems := range s.others {
		for _, text := range problems() {
			add(cause.ClusterDocker, cause.Args{"error": text})
		}
	}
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
	st.Rules = s.rules(soon)
	st.Authority = s.authority(soon)
	if raftErr != nil {
		add(cause.ClusterManagersSilent, cause.Args{"error": strings.ReplaceAll(convert.ErrorText(raftErr), "\n", "; ")})
	}
	if behind := s.behind(ctx, raft.Index); behind > 0 {
		add(cause.ClusterChangesUnheard, cause.Args{"changes": behind, "one": behind == 1, "port": st.GetNode().GetControlPort()})
	}
	alive := s.cp.Alive()
	voters, reached, unheard := 0, 0, false
	type broken struct{ name, trouble string }
	var lost []broken // managers
	for _, x := range raft.Servers {
		m := &overlaydv1.Manager{Id: x.ID, Name: t.Node(x.ID).GetName(), Address: x.Address, Voter: x.Voter, Status: api.ManagerUnreachable}
		name := cmp.Or(m.Name, m.Id)
		switch {
		case x.Trouble == "":
			m.Status = api.ManagerReachable
		case x.ID == self: // this node's own problem is already reported
		case x.ID == raft.Leader: // a majority still hears it
			add(cause.ClusterLeaderUnreachable, cause.Args{"manager": name, "error": x.Trouble}, name)
		default:
			lost = append(lost, broken{name, x.Trouble})
		}
		if x.ID == raft.Leader {
			m.Status = api.ManagerLeader
			st.LeaderId, st.Leader = x.ID, m.Name
		}
		if x.Voter {
			voters++
			if x.Trouble == "" {
				reached++
			} else if _, heard := alive[x.ID]; !heard {
				unheard = true
			}
		}
		st.Managers = append(st.Managers, m)
	}
	// A leader without a majority steps down within seconds, so a known leader proves a quorum. Gossip proves less:
	// it may have just started on this node.
	st.Quorum = st.LeaderId != ""
	if !st.Quorum {
		findings = append(s.addressChanged(self), findings...)
	}
	switch {
	case voters == 0 && raftErr == nil && !st.Quorum:
		add(cause.ClusterNoRaftLog, nil)
	case voters == 0:
	case !st.Quorum && reached <= voters/2:
		add(cause.ClusterNoQuorum, cause.Args{"reached": reached, "voters": voters, "needed": voters/2 + 1, "unheard": unheard})
	case !st.Quorum:
		add(cause.ClusterNoLeader, nil)
	case voters == 2 && len(raft.Servers) == 2:
		add(cause.ClusterTwoManagers, nil)
	}
	noSpare := st.Quorum && reached == voters/2+1
	for _, m := range lost {
		add(cause.ClusterManagerBroken, cause.Args{"manager": m.name, "error": m.trouble, "no_spare": noSpare}, m.name)
	}
	if down := s.down(alive, raft); down.Found() {
		findings = append(findings, down.Finding())
	}
	return st, findings, nil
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

// FinishUpgrade raises the cluster version to the newest that this node supports.
func (s *Service) FinishUpgrade(ctx context.Context, _ *overlaydv1.FinishUpgradeRequest) (*overlaydv1.FinishUpgradeResponse, error) {
	if err := s.cp.FinishUpgrade(ctx); err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.FinishUpgradeResponse{Version: s.cp.Tables().Rules()}, nil
}
