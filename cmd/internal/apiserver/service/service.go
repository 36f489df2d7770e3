package service

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/overlayd/overlayd/cmd/internal/agent"
	"github.com/overlayd/overlayd/cmd/internal/agent/advertise"
	"github.com/overlayd/overlayd/cmd/internal/agent/endpoint"
	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// Service implements the cluster API.
type Service struct {
	// Restored is called after each restore, to record it. It may be nil. Set it before the first request.
	Restored func(context.Context, *overlaydv1.RestoreEffects)

	cp       *controlplane.Node
	agent    *agent.Agent
	host     advertise.Host
	name     string // default node name; "" = let the control plane choose
	log      *slog.Logger
	turns    turns
	gateways gatewayRemovals
	others   []func() []string // further problems of this host, for its status
}

var (
	_ api.Cluster = (*Service)(nil)
	_ api.Ways    = (*Service)(nil)
)

// New returns the service of a node.
func New(cp *controlplane.Node, a *agent.Agent, h advertise.Host, name string, log *slog.Logger) *Service {
	return &Service{cp: cp, agent: a, host: h, name: name, log: log}
}

// Init creates a cluster.
func (s *Service) Init(ctx context.Context, req *overlaydv1.InitRequest) (*overlaydv1.InitResponse, error) {
	o, p, err := s.options(ctx, req.Name, uplink.Request{Advertise: req.Advertise, Underlay: req.Underlay})
	if err != nil {
		return nil, err
	}
	defer p.end(true)
	o.VXLANPort, o.EncryptNetworks = uint16(req.VxlanPort), req.GetEncryptNetworks()
	tokens, err := s.cp.Init(ctx, o)
	if err != nil {
		return nil, convert.WithHints(convert.APIError(err), p.warnings...)
	}
	id, self, err := s.joined(ctx)
	if err != nil {
		return nil, err
	}
	return &overlaydv1.InitResponse{ClusterId: id, Node: self, Tokens: s.tokens(tokens, ""), Warnings: p.warnings}, nil
}

// joined waits until the VTEP follows the cluster that this node has just entered. It returns the cluster's ID and this node.
func (s *Service) joined(ctx context.Context) (cluster string, self *overlaydv1.Node, err error) {
	id, cluster := s.cp.Self()
	n := s.cp.Tables().Node(id)
	if n == nil {
		return "", nil, api.Errorf(api.Unavailable, "",
			"this node has not learned of itself from the managers yet: see `overlayctl cluster status`")
	}
	return cluster, s.show(n, controlplane.RaftStatus{}), convert.APIError(s.agent.CatchUp(ctx))
}

// options determines the name and addresses that this node advertises, and saves the allowed underlay. Call p.end(true) when the node
// has entered the cluster, or has failed to.
func (s *Service) options(ctx context.Context, name string, req uplink.Request) (o controlplane.Options, p placement, err error) {
	self, _ := s.cp.Self()
	if self != "" && len(req.Underlay) > 0 {
		return o, p, api.Errorf(api.Refused, "underlay", "this host is in a cluster already: use `overlayctl node update --underlay`")
	}
	p, err = s.place(ctx, req)
	if err != nil {
		return o, p, err
	}
	self, _ = s.cp.Self()
	if self == "" { // a member keeps its underlay when it is readmitted
		if err := p.begin(); err != nil {
			p.end(false)
			return o, p, err
		}
	}
	o = controlplane.Options{Name: cmp.Or(name, s.name), Addresses: p.addresses, Choice: p.choice}
	if host, able := s.host.(PortHost); able {
		o.CheckVXLANPort = func(port uint16) error { return host.CheckPort(p.addresses, port) }
	}
	return o, p, nil
}

// Leave takes this host out of its cluster.
func (s *Service) Leave(ctx context.Context, req *overlaydv1.LeaveRequest) (*overlaydv1.LeaveResponse, error) {
	self, _ := s.cp.Self()
	if self == "" {
		return nil, api.ErrNotMember()
	}
	if err := s.mayLeave(ctx, self, req); err != nil {
		return nil, err
	}
	if err := s.cp.Leave(ctx, req.Force || req.DestroyCluster); err != nil {
		return nil, convert.APIError(err)
	}
	if err := s.agent.ForgetAll(); err != nil {
		return nil, err
	}
	return &overlaydv1.LeaveResponse{}, nil
}

// mayLeave returns an error with every reason why this node must not leave, most severe first. It never suggests a flag
// that would override more than the listed reasons.
func (s *Service) mayLeave(ctx context.Context, self string, req *overlaydv1.LeaveRequest) error {
	if req.DestroyCluster || s.cp.IsCopy() { // the other host stays a member, with its endpoints
		return nil
	}
	if err := s.fresh(ctx); err != nil { // another manager may have just left
		return err
	}
	t := s.cp.Tables()
	var managers []string // the IDs of the other managers
	var workers []string  // the names of the other nodes
	for _, n := range t.Nodes() {
		switch {
		case n.Id == self:
		case n.Role == statev1.Role_ROLE_MANAGER:
			managers = append(managers, n.Id)
		default:
			workers = append(workers, n.Name)
		}
	}
	// Gateway interfaces and spare endpoints are removed with the node.
	endpoints := len(slices.DeleteFunc(t.Endpoints("", self), endpoint.Idle))
	isManager := t.Node(self).GetRole() == statev1.Role_ROLE_MANAGER
	switch {
	case isManager && len(managers) == 0:
		return lastManagerError(workers, endpoints)
	case isManager && req.Force:
		return mayAbandon(s.raft(ctx, freshTime).Servers, self, len(managers))
	case req.Force || endpoints == 0:
		return nil // the leader checks whether the quorum survives
	}

	// The endpoints forbid the leave. Suggest --force only if the other managers would keep their quorum.
	them := plural(endpoints, "it", "them")
	text := fmt.Sprintf("this node has %s: remove %s first", count(endpoints, "endpoint"), them)
	if isManager {
		reachable, quorum := s.countAlive(managers), len(managers)/2+1
		if reachable < quorum {
			return api.Errorf(api.Refused, "",
				"of the %s that would be left, only %d can be reached, and changes need %d: "+
					"repair or remove the others first; besides, %s",
				count(len(managers), "manager"), reachable, quorum, text)
		}
	}
	return api.Errorf(api.InUse, "", "%s, or use --force to remove %s", text, them)
}

// lastManagerError lists what would be lost if the last manager left.
func lastManagerError(workers []string, endpoints int) error {
	text := "this is the last manager: if it leaves, the cluster is lost, with its networks, authority and tokens"
	if len(workers) > 0 {
		text += fmt.Sprintf(", for %s too: promote another node first, for example with `overlayctl node promote %s`",
			count(len(workers), "other node"), slices.Min(workers))
	}
	if endpoints > 0 {
		text += fmt.Sprintf("; this node also has %s", count(endpoints, "endpoint"))
	}
	return api.Errorf(api.Refused, "", "%s; to give all of that up, save it with `overlayctl backup FILE` and use --destroy-cluster", text)
}

// countAlive returns how many of the nodes with these IDs gossip reaches.
func (s *Service) countAlive(ids []string) (n int) {
	alive := s.cp.Alive()
	for _, id := range ids {
		if alive[id] {
			n++
		}
	}
	return n
}

// mayAbandon rejects a forced leave if the remaining managers would have no quorum. This node might then hold the only
// copy of the state.
func mayAbandon(servers []controlplane.RaftServer, self string, managers int) error {
	voters, work, catchingUp := 0, 0, 0
	for _, x := range servers {
		switch {
		case x.ID == self && !x.Voter:
			return nil // a non-voter does not count towards the quorum
		case x.ID == self:
		case !x.Voter && x.Trouble == "":
			catchingUp++
		case !x.Voter:
		case x.Trouble == "":
			voters, work = voters+1, work+1
		default:
			voters++
		}
	}
	if voters == 0 { // the Raft status is unavailable
		voters = managers
	}
	need := voters/2 + 1
	if work >= need {
		return nil
	}
	notCounted := ""
	if catchingUp > 0 {
		notCounted = fmt.Sprintf("That leaves out %s that %s not vote yet: `overlayctl cluster status` shows when that changes. ",
			count(catchingUp, "reachable manager"), plural(catchingUp, "does", "do"))
	}
	return api.Errorf(api.Refused, "",
		"of the %s that would be left, %d can be reached, and changes need %d: "+
			"without this one the cluster stands still, and if the others are lost for good, so are its networks, authority and tokens. "+
			"%sRepair the others first, or make this one the only manager with `overlayctl cluster recover`. "+
			"To give all of that up, save it with `overlayctl backup FILE` and use --destroy-cluster",
		count(voters, "manager"), work, need, notCounted)
}

// count formats a count with its noun.
func count(n int, thing string) string { return fmt.Sprintf("%d %s%s", n, thing, plural(n, "", "s")) }

func plural(n int, one, more string) string {
	if n == 1 {
		return one
	}
	return more
}

// GetTokens returns the join tokens.
func (s *Service) GetTokens(ctx context.Context, req *overlaydv1.GetTokensRequest) (*overlaydv1.GetTokensResponse, error) {
	t, err := s.cp.Tokens(ctx)
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.GetTokensResponse{Tokens: s.tokens(t, req.Role)}, nil
}

// RotateToken replaces a join token.
func (s *Service) RotateToken(ctx context.Context, req *overlaydv1.RotateTokenRequest) (*overlaydv1.RotateTokenResponse, error) {
	t, err := s.cp.RotateToken(ctx, roleOf(req.Role))
	if err != nil {
		return nil, convert.APIError(err)
	}
	return &overlaydv1.RotateTokenResponse{Tokens: s.tokens(t, req.Role)}, nil
}

func (s *Service) tokens(t controlplane.Tokens, role string) *overlaydv1.JoinTokens {
	out := &overlaydv1.JoinTokens{Worker: t.Worker, Manager: t.Manager}
	switch role {
	case api.RoleWorker:
		out.Manager = ""
	case api.RoleManager:
		out.Worker = ""
	}
	self, _ := s.cp.Self()
	for _, n := range s.cp.Tables().Nodes() {
		if n.Role != statev1.Role_ROLE_MANAGER || len(state.Addresses(n)) == 0 {
			continue
		}
		if n.Id == self {
			out.Remotes = append([]string{controlOf(n)}, out.Remotes...)
		} else {
			out.Remotes = append(out.Remotes, controlOf(n))
		}
	}
	return out
}
