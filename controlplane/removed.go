package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/url"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/loop"
)

// All nodes reject a node that was removed while it was down, so it cannot learn of the removal from the state. It
// therefore queries the managers without a client certificate, like a joining host.
//
// The node trusts only a manager that has a certificate from this cluster and has read the latest state. It ignores a
// state that is older than its replica, such as a backup. A node may also be missing briefly during a restore, so it
// requires the same answer twice.
//
// A demoted or removed manager uses the same request to check whether it is still in the Raft configuration.

const (
	// membershipAgain is the time between the two requests.
	membershipAgain = 3 * time.Second
	// dismissTime limits how long a former manager waits for its removal from the Raft configuration.
	dismissTime = 15 * time.Second
	// dismissPoll is how often it polls the other managers.
	dismissPoll = 250 * time.Millisecond
	// dismissReplyTimeout is how long it waits for a response before it rechecks its own Raft configuration.
	dismissReplyTimeout = time.Second
	// rejoinFix tells an operator how to readmit a node that missed a CA rotation.
	rejoinFix = "run `overlayctl join` here with a new token, which `overlayctl token show` on a manager prints; endpoints stay"
)

var (
	laterAuthority = &health.Check{
		Name: "authority", Loss: true, Effect: "this node cannot receive or make changes", Remedy: rejoinFix,
		Level: slog.LevelError, Message: "the authority of the cluster was replaced while this node was away; " + rejoinFix,
	}
	earlierAuthority = &health.Check{
		Name: "authority", Loss: true, Effect: "this node cannot receive or make changes",
		Remedy: "start all managers, and run `overlayctl doctor` on each; if the cluster was restored from a backup, " +
			"run `overlayctl node rm --force` for this node on a manager, and `overlayctl leave --force` here, and join again",
		Level: slog.LevelWarn, Message: "a manager has an earlier CA than this node, and no sync with another one succeeds",
	}
)

// clearAuthority ends the problems with a manager's CA.
func (m *member) clearAuthority() {
	m.health.Set(laterAuthority, "", nil)
	m.health.Set(earlierAuthority, "", nil)
}

// synced diagnoses a failed sync: this node or a manager may have missed a CA rotation, or this node was removed.
func (m *member) synced(ctx context.Context, err error) {
	switch {
	case err == nil:
		m.clearAuthority()
		return
	case errors.Is(err, identity.ErrLaterAuthority):
		m.health.Set(earlierAuthority, "", nil)
		m.health.SetText(laterAuthority, "",
			"the authority of the cluster was replaced while this node was away, "+
				"and the managers and this node do not trust each other any more")
	case errors.Is(err, identity.ErrOtherAuthority) && m.health.Text(laterAuthority, "") == "":
		m.health.SetText(earlierAuthority, "", earlierAuthority.Message, "error", err)
	}
	if ctx.Err() == nil && m.missing(ctx) && loop.Sleep(ctx, membershipAgain) && m.missing(ctx) {
		m.log.Warn("this node was removed from the cluster while it was away; deleting its keys, and no longer forwarding for the cluster")
		m.leave()
	}
}

// missing reports whether a manager's state lacks this node.
func (m *member) missing(ctx context.Context) bool {
	a, ok := m.askMembership(ctx)
	return ok && !a.Member
}

// stillNeeded reports whether a former manager is a voter without which the others have no quorum. It may still be the leader, or have
// the longest log. If they refused it, nobody could be elected to remove it.
func (m *member) stillNeeded(id string) bool {
	s := m.manager.Server()
	if s == nil {
		return false
	}
	tables, votes, voters, managers := m.peers.Newest(), false, 0, 0
	for _, x := range s.Raft.Servers() {
		if x.Voter {
			voters, votes = voters+1, votes || x.ID == id
			if peer.IsManager(tables.Node(x.ID)) {
				managers++
			}
		}
	}
	if !votes || managers > voters/2 {
		return false
	}
	m.roleDue.Notify() // to check its connection again
	return true
}

// awaitDismissal waits until this former manager is removed from the Raft configuration. If it stopped earlier, the
// others might lack the quorum to remove it.
func (m *member) awaitDismissal(ctx context.Context) {
	s, asked := m.manager.Server(), time.Now()
	ctx, cancel := context.WithTimeout(ctx, dismissTime)
	defer cancel()
	loop.Until(ctx, 20*time.Millisecond, func() bool {
		if s == nil || !s.Counts(m.self.ID) {
			return true
		}
		if time.Since(asked) < dismissPoll {
			return false
		}
		// The leader sends the change at most once, and not at all if an earlier message is still under way. So ask the
		// others, too.
		asked = time.Now()
		ctx, cancel := context.WithTimeout(ctx, dismissReplyTimeout)
		defer cancel()
		a, ok := m.askMembership(ctx)
		return ok && a.Dismissed
	})
}

// askMembership queries the managers in turn until one answers. ok reports whether that manager's state is at least as
// new as this node's.
func (m *member) askMembership(ctx context.Context) (a manager.Membership, ok bool) {
	cfg := m.peers.AnonymousTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER})
	all := m.peers.Managers()
	for i, x := range all {
		to := peer.Dialed(x.Address, peer.Share(ctx, peer.CallTimeout, len(all)-i), func(ctx context.Context) (*tls.Conn, error) {
			return m.peers.Network.ConnectAny(ctx, m.peers.AddressesOf(peer.Manager{Address: x.Address}), cfg, peer.ProtocolAPI)
		})
		a, err := peer.Get[manager.Membership](ctx, to, manager.MembershipPath+"?node="+url.QueryEscape(m.self.ID))
		if err == nil {
			return a, a.Index >= max(m.peers.Replica.Index(), m.file.get().Joined, 1)
		}
		m.log.Debug("cannot ask whether this node is a member", "manager", x.Address, "error", err)
	}
	return a, false
}
