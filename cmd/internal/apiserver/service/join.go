package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/uplink"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// pathTime is how long a join waits for an answer to its path probes before it warns. It allows for the move to a TLS connection.
	pathTime = 8 * time.Second
	// answerTime is the part of the caller's time that the tests leave for the answer.
	answerTime = 2 * time.Second
	// leaveTime limits the removal of a node whose join has failed.
	leaveTime = 20 * time.Second
)

// Join joins a cluster. If it fails, a new node is no member afterwards, unless the error says so.
func (s *Service) Join(ctx context.Context, req *overlaydv1.JoinRequest) (*overlaydv1.JoinResponse, error) {
	if req.WaitMs > 0 && !s.probes() {
		return nil, api.Errorf(api.Refused, "wait_ms", "this host sends no path probes, so it cannot confirm a path: "+
			"take path-probes out of `disable` in its configuration, or join without --wait")
	}
	former, _ := s.cp.Self()
	where := uplink.Request{Advertise: req.Advertise, Remotes: s.resolved(ctx, req.Remotes), Underlay: req.Underlay}
	before := s.candidates(where)
	warnings, err := s.enter(ctx, req, where)
	if self, _ := s.cp.Self(); err != nil && self == "" && ctx.Err() == nil && !slices.Equal(before, s.candidates(where)) {
		warnings, err = s.enter(ctx, req, where) // a VPN has come up meanwhile
	}
	if err != nil {
		return nil, convert.WithHints(err, warnings...)
	}
	isNew := former == "" // otherwise it is readmitted, with its endpoints
	res, err := s.checkJoin(ctx, isNew, time.Duration(req.WaitMs)*time.Millisecond)
	if failure := cmp.Or(ctx.Err(), err); failure != nil && isNew { // a caller that has given up reports a failure, too
		err = s.leaveAgain(ctx, failure)
	}
	if err != nil {
		return nil, convert.WithHints(err, warnings...)
	}
	res.Warnings = append(warnings, res.Warnings...)
	return res, nil
}

// enter makes one attempt, with the addresses that the host has now.
func (s *Service) enter(ctx context.Context, req *overlaydv1.JoinRequest, where uplink.Request) (warnings []string, err error) {
	o, p, err := s.options(ctx, req.Name, where)
	if err != nil {
		return nil, err
	}
	defer p.end(true)
	_, err = s.cp.Join(ctx, req.Token, req.Remotes, o)
	if errors.Is(err, controlplane.ErrMember) {
		return nil, api.Errorf(api.Refused, "", "%w, or `overlayctl cluster locate ADDRESS` if its managers have new addresses", err)
	}
	return p.warnings, convert.APIError(err)
}

// checkJoin tests whether a node that has just entered its cluster can work there. With wait, a missing path is an error.
func (s *Service) checkJoin(ctx context.Context, isNew bool, wait time.Duration) (*overlaydv1.JoinResponse, error) {
	cluster, self, err := s.joined(ctx)
	if err != nil {
		return nil, err
	}
	if end, bounded := ctx.Deadline(); bounded { // a test that only warns must not make the join fail
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-answerTime))
		defer cancel()
	}
	res := &overlaydv1.JoinResponse{ClusterId: cluster, Node: self}
	problem := s.unreached(ctx)
	if problem == "" {
		problem = s.classify(ctx, self, isNew)
	}
	if isNew && self.BehindNat {
		res.Warnings = s.noteFilter(ctx, self)
	}
	switch noPath := s.awaitPath(ctx, self, cmp.Or(wait, pathTime)); {
	case wait > 0 && noPath != "":
		return nil, api.Errorf(api.Unavailable, "", "%s", cmp.Or(problem, noPath))
	case wait > 0:
		res.PathConfirmed = new(true)
	case noPath != "":
		res.Warnings = append(res.Warnings, noPath)
	}
	if problem == "" && self.Role == api.RoleManager {
		problem = s.awaitVote(ctx, self.Id)
	}
	self.Problem = cmp.Or(problem, self.Problem)
	res.Warnings = slices.Concat(res.Warnings, s.publishName(ctx), s.clearTextWarnings(s.cp.Tables().Networks()...))
	return res, nil
}

// leaveAgain takes a new node out of its cluster, and returns the failure of its join with the outcome.
func (s *Service) leaveAgain(ctx context.Context, failure error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTime)
	defer cancel()
	// Without force, because a new manager may already be needed for the quorum.
	if _, err := s.Leave(ctx, &overlaydv1.LeaveRequest{}); err != nil {
		return api.Errorf(api.Unavailable, "", "%s; this host is still a member, and `overlayctl leave` fails: %s",
			api.Message(failure), api.Message(err))
	}
	return api.Errorf(api.Unavailable, "", "%s; this host has left the cluster again", api.Message(failure))
}

// classify tests a node that the manager has not called during its join: a manager, or any node of an earlier release's manager. It
// marks a new worker if it can, and otherwise returns the problem of a node that accepts no connections.
func (s *Service) classify(ctx context.Context, self *overlaydv1.Node, isNew bool) (problem string) {
	if self.BehindNat || isNew && s.cp.CalledBack() {
		return ""
	}
	r := s.cp.TestReach(ctx)
	if r.Callable != controlplane.CallableNo {
		return ""
	}
	unclassified := isNew && self.Role == api.RoleWorker && r.OldManager // a newer manager has had a reason to leave it unmarked
	if unclassified && s.reach() != nil && s.reach().MarkNewWorker(ctx) {
		self.BehindNat = true
		return ""
	}
	other := "upgrade overlayd to 0.6.0 or later on all nodes, and run `overlayctl node update --behind-nat` here while all are up"
	if self.Role == api.RoleManager {
		other = "leave, and join as a worker, which needs only outgoing connections"
	}
	if s.hasAddress(r.Source) {
		return fmt.Sprintf("a manager cannot connect to this host at %v, so its containers may reach no other host: "+
			"open %s in the firewalls; or %s", r.Source, portsOf(self), other)
	}
	return fmt.Sprintf("this host is behind NAT: a manager sees it as %v and cannot connect to it, "+
		"so its containers may reach no other host: "+
		"forward %s from that address to this host, and run `overlayctl node update --advertise %[1]v`; or %[3]s",
		r.Source, portsOf(self), other)
}

// noteFilter records the mark of a new node whose address no router translates. It returns a warning if the manager is nearby, where
// the filter is more likely a forgotten firewall than a home's router.
func (s *Service) noteFilter(ctx context.Context, self *overlaydv1.Node) (warnings []string) {
	source := s.cp.SeenAs(ctx)
	if s.reach() == nil || !s.hasAddress(source) {
		return nil
	}
	host, able := s.host.(InternetHost)
	overInternet := able && isPublic(source, true) && host.Forwarded(s.joinedManager())
	s.reach().JoinedBehindFilter(source, !overInternet)
	if overInternet {
		return nil
	}
	return []string{fmt.Sprintf("a manager cannot connect to this host at %v, so it counts as behind NAT, and cannot become a manager: "+
		"unless that is intended, open %s in the firewalls, and the mark ends within minutes", source, portsOf(self))}
}

// awaitPath waits until another node answers a path probe. It returns the problem if none does, and "" also if this host cannot tell.
func (s *Service) awaitPath(ctx context.Context, self *overlaydv1.Node, limit time.Duration) (problem string) {
	const pollEvery = 20 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if !s.probes() || loop.Until(ctx, pollEvery, s.reach().PathPasses) {
		return ""
	}
	fix := fmt.Sprintf("open UDP port %d in the firewalls between the hosts", self.VxlanPort)
	if source, err := s.host.SourceTo(s.joinedManager()); err == nil && !slices.Contains(self.Addresses, source.String()) {
		fix = fmt.Sprintf("%s; or advertise %v, the source of its route to the manager, because a VPN on that route drops other sources",
			fix, source)
	}
	return fmt.Sprintf("no node has answered the path probes of this host within %v, so its containers reach no other host: %s", limit, fix)
}

// awaitVote waits until a new manager votes, because the operator counts on it once join returns. It returns a problem if that takes
// too long.
func (s *Service) awaitVote(ctx context.Context, id string) (problem string) {
	const voteTime, pollEvery = 10 * time.Second, 100 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, voteTime)
	defer cancel()
	votes := func() bool {
		return slices.ContainsFunc(s.raft(ctx, raftTime).Servers, func(x controlplane.RaftServer) bool { return x.ID == id && x.Voter })
	}
	if loop.Until(ctx, pollEvery, votes) {
		return ""
	}
	return "this manager does not vote yet: see `overlayctl cluster status`"
}

func (s *Service) probes() bool { return s.reach() != nil && s.reach().Probes() }

func (s *Service) hasAddress(a netip.Addr) bool {
	_, has := s.host.HasAddress(a)
	return has
}

// joinedManager returns the address through which this node has joined, or else that of any manager.
func (s *Service) joinedManager() netip.Addr {
	manager := s.cp.Choice().Toward
	if managers := s.cp.Tables().Managers(); !manager.IsValid() && len(managers) > 0 {
		return state.Identity(managers[0])
	}
	return manager
}

func portsOf(n *overlaydv1.Node) string {
	return fmt.Sprintf("UDP port %d, TCP port %d, and port %d for both", n.VxlanPort, n.ControlPort, n.GossipPort)
}
