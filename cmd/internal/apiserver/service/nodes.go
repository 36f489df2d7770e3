package service

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/advertise"
	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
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

// controlOf returns the remote by which a host joins through a manager.
func controlOf(n *statev1.Node) string {
	return net.JoinHostPort(cmp.Or(n.DnsName, state.Addresses(n)[0].String()), strconv.Itoa(int(n.ControlPort)))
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
	return s.showWith(n, raft, s.cp.Alive(), s.relays())
}

// showWith is show with what gossip says and the IDs of the relays, which take time in proportion to all nodes.
func (s *Service) showWith(n *statev1.Node, raft controlplane.RaftStatus, gossip map[string]bool, relays []string) *overlaydv1.Node {
	self, _ := s.cp.Self()
	out := &overlaydv1.Node{
		Id: n.Id, Name: n.Name, Role: api.RoleWorker, Availability: api.AvailabilityActive, Status: api.NodeUnknown,
		ControlPort: n.ControlPort, GossipPort: n.GossipPort, VxlanPort: n.VxlanPort,
		Endpoints: containers(s.cp.Tables().Endpoints("", n.Id)), Joined: n.Joined, Self: n.Id == self,
		BehindNat: n.BehindNat, Relay: relayWords[n.Relay], Relaying: slices.Contains(relays, n.Id),
	}
	out.Addresses = convert.Texts(state.Addresses(n))
	if n.DnsName != "" {
		out.DnsName = &n.DnsName
	}
	if out.Self {
		out.VxlanPort = uint32(s.cp.VXLANPort()) // the configuration may have changed since the node joined
	}
	if n.Role == statev1.Role_ROLE_MANAGER {
		out.Role = api.RoleManager
	}
	if n.Availability == statev1.Availability_AVAILABILITY_DRAIN {
		out.Availability = api.AvailabilityDrain
	}
	alive, heard := gossip[n.Id]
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
	raft, gossip, relays := s.raft(ctx, raftTime), s.cp.Alive(), s.relays()
	for _, n := range s.cp.Tables().Nodes() {
		out = append(out, s.showWith(n, raft, gossip, relays))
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
		needsManagers := cmp.Or(req.Role, req.Availability, req.Name, req.Relay) != "" || req.BehindNat != nil
		if !needsManagers {
			return &overlaydv1.UpdateNodeResponse{Node: s.show(n, s.raft(ctx, raftTime))}, nil
		}
	}
	return s.proposeNodeUpdate(ctx, n, req)
}

// proposeNodeUpdate sends a change of a node to the managers. This host uses new addresses at once, and reverts them if that fails.
func (s *Service) proposeNodeUpdate(
	ctx context.Context, n *statev1.Node, req *overlaydv1.UpdateNodeRequest,
) (*overlaydv1.UpdateNodeResponse, error) {
	u := &statev1.UpdateNode{Id: n.Id, Role: roleOf(req.Role), Name: req.Name}
	switch req.Availability {
	case api.AvailabilityActive:
		u.Availability = statev1.Availability_AVAILABILITY_ACTIVE
	case api.AvailabilityDrain:
		u.Availability = statev1.Availability_AVAILABILITY_DRAIN
	}
	if self, _ := s.cp.Self(); req.Name != "" && s.cp.Tables().Node(self).GetRole() == statev1.Role_ROLE_WORKER {
		return nil, api.Errorf(api.Refused, "name",
			"only managers change names: run `overlayctl node update %s --name %s` on one of them", n.Name, req.Name)
	}
	end := func(bool) {}
	if len(req.Advertise) > 0 {
		var err error
		end, err = s.readdress(ctx, u, n, req)
		if err != nil {
			return nil, err
		}
	}
	s.setReach(ctx, u, n, req)
	res, err := s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: u}})
	end(err == nil)
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.UpdateNodeResponse{Node: s.show(res.Node, s.raft(ctx, raftTime))}, nil
}

// readdress switches this host to new addresses and adds them to the command u. end must be called, and reverts the local change
// unless keep is set.
func (s *Service) readdress(
	ctx context.Context, u *statev1.UpdateNode, n *statev1.Node, req *overlaydv1.UpdateNodeRequest,
) (end func(keep bool), err error) {
	if self, _ := s.cp.Self(); u.Id != self {
		return nil, api.Errorf(api.Refused, "advertise", "%s is another host, and only it knows its addresses: run this there", n.Name)
	}
	configured := req.Advertise
	if api.FollowsHost(configured) {
		configured = nil
	}
	p, err := s.place(ctx, uplink.Request{Advertise: configured, Remotes: s.joinedThrough(), Underlay: req.Underlay})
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
	u.Addresses, u.DnsName = convert.Texts(p.addresses), advertise.NameUpdate(n, p.choice, s.cp.Tables().Rules())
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
		return nil, api.Errorf(api.InUse, "node",
			"%s is a manager: demote it first with `overlayctl node demote %s`, or use --force", n.Name, n.Name)
	}
	_, err = s.cp.Propose(ctx, &statev1.Command{Kind: &statev1.Command_RemoveNode{
		RemoveNode: &statev1.RemoveNode{Id: n.Id, Force: req.Force},
	}})
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.RemoveNodeResponse{}, nil
}

// FinishUpgrade raises the cluster version to the newest that this node supports.
func (s *Service) FinishUpgrade(ctx context.Context, _ *overlaydv1.FinishUpgradeRequest) (*overlaydv1.FinishUpgradeResponse, error) {
	if err := s.cp.FinishUpgrade(ctx); err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.FinishUpgradeResponse{Version: s.cp.Tables().Rules()}, nil
}
