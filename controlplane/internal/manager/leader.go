package manager

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
)

const (
	// dutyAgain is the retry interval for a failed leader task.
	dutyAgain = time.Second
	// dutyEvery is how often the leader checks for expired leases and old keys.
	dutyEvery = 10 * time.Second
	// collectAfter is a new leader's grace period for expired leases. Hosts could not confirm their endpoints while
	// there was no leader. They retry every 5 s.
	collectAfter = 20 * time.Second
	// longLease is how long the leader keeps a lease with an implausibly late expiry. Hosts request one minute.
	longLease = 5 * time.Minute
)

// lead runs the leader's tasks while this manager is the leader: after an election, when nodes change, and
// periodically.
func (s *Server) lead(ctx context.Context) {
	leaders := s.Raft.Watch(ctx)
	caughtUp := false // the store has all entries from before this leadership
	var again <-chan time.Time
	for {
		select {
		case _, more := <-leaders:
			if !more {
				return
			}
			caughtUp, s.since = false, time.Now()
		case <-s.wake:
		case <-again:
		case <-ctx.Done():
			return
		}
		again = nil
		if !s.Raft.IsLeader() {
			continue
		}
		// With a stale state, this leader might remove a recently added voter.
		caughtUp = caughtUp || s.barrier(ctx)
		if caughtUp && s.duties(ctx) {
			again = time.After(dutyEvery)
		} else {
			again = time.After(dutyAgain)
		}
	}
}

// barrier waits until the state of this leader has all earlier changes, and reports whether it does.
func (s *Server) barrier(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, peer.CallTimeout)
	defer cancel()
	return s.Raft.Read(ctx, func() {}) == nil && s.Store.ClusterID() != ""
}

// duties runs the leader's tasks once and reports whether all succeeded.
func (s *Server) duties(ctx context.Context) bool {
	ok := true
	for what, do := range map[string]func(context.Context) error{
		"reconcile the Raft servers with the managers":    s.reconcileServers,
		"collect expired leases":                          s.collectLeases,
		"collect leases issued while the clock was ahead": s.collectLateLeases,
		"rotate the gossip keys":                          s.rotateKeys,
		"replace the authority of the cluster":            s.replaceAuthority,
	} {
		if err := do(ctx); err != nil && ctx.Err() == nil {
			ok = false
			s.log.Warn("cannot "+what+" yet", "error", err)
		}
	}
	return ok
}

// reconcileServers makes the Raft configuration match the managers in the state. New servers start as nonvoters.
func (s *Server) reconcileServers(ctx context.Context) error {
	servers := map[string]string{} // addresses by ID
	for _, x := range s.Raft.Servers() {
		if s.wantsVoter(x.ID) {
			servers[x.ID] = x.Address
		} else if x.ID == s.peers.Self.ID {
			return s.Raft.TransferLeadership(ctx) // this manager was demoted, and another one has to remove it
		} else if err := s.Raft.Remove(ctx, x.ID); err != nil {
			return fmt.Errorf("remove %s: %w", x.ID, err)
		}
	}
	for _, n := range s.Store.Nodes() {
		at := peer.Preferred(peer.HostPorts(n, n.ControlPort))
		if !peer.IsManager(n) || at == "" || servers[n.Id] == at {
			continue
		}
		if err := s.vacate(ctx, at); err != nil {
			return fmt.Errorf("free the address of %s: %w", n.Name, err)
		}
		// A server that exists already gets the new address and keeps its vote.
		if err := s.Raft.AddNonvoter(ctx, n.Id, at); err != nil {
			return fmt.Errorf("add %s: %w", n.Name, err)
		}
	}
	return nil
}

// vacate gives a placeholder to the Raft server that still has an address. Raft refuses duplicates, so managers could not swap
// theirs otherwise. The server stays reachable, because it is dialled by its ID.
func (s *Server) vacate(ctx context.Context, address string) error {
	for _, x := range s.Raft.Servers() {
		if n := s.Store.Node(x.ID); n != nil && x.Address == address {
			return s.Raft.AddNonvoter(ctx, x.ID, net.JoinHostPort(state.Without(n, n.Addresses)[0], fmt.Sprint(n.ControlPort)))
		}
	}
	return nil
}

// collectLeases removes endpoints that were not confirmed in time.
func (s *Server) collectLeases(ctx context.Context) error {
	now := time.Now()
	expired := func(e *statev1.Endpoint) bool { return e.LeaseEnd.AsTime().Before(now) }
	if now.Sub(s.since) < collectAfter || !slices.ContainsFunc(s.Store.Leases(), expired) {
		return nil
	}
	result, err := s.Propose(ctx, &statev1.Command{Kind: &statev1.Command_CollectLeases{CollectLeases: &statev1.CollectLeases{}}})
	if err == nil {
		s.log.Info("removed endpoints that were never confirmed", "endpoints", result.Collected)
	}
	return err
}

// lateLeases returns the IDs of unconfirmed endpoints whose leases were taken while the clock was far ahead. By the
// present clock they would last for months.
func (s *Server) lateLeases(now time.Time) (ids []string) {
	seen := map[string]time.Time{}
	for _, e := range s.Store.Leases() {
		if e.LeaseEnd.AsTime().Sub(now) <= state.MaxLease {
			continue
		}
		seen[e.Id] = cmp.Or(s.late[e.Id], now)
		if now.Sub(seen[e.Id]) >= longLease {
			ids = append(ids, e.Id)
		}
	}
	s.late = seen
	return ids
}

func (s *Server) collectLateLeases(ctx context.Context) error {
	for _, id := range s.lateLeases(time.Now()) {
		remove := &statev1.Command{Kind: &statev1.Command_RemoveEndpoint{RemoveEndpoint: &statev1.RemoveEndpoint{Id: id}}}
		if _, err := s.Propose(ctx, remove); err != nil {
			return fmt.Errorf("remove endpoint %s: %w", id, err)
		}
		s.log.Info("removed an endpoint that was never confirmed", "endpoint", id)
	}
	return nil
}
