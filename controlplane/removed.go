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
	"github.com/overlayd/overlayd/internal/health"
	"github.com/overlayd/overlayd/internal/loop"
)

// A node that was removed while it was down is refused by everybody when it comes back, so nobody tells it why. It
// therefore asks the managers without its certificate, as a joining host would.
//
// The node believes only a manager that proves by its certificate to be one of this cluster, and that has looked at
// the latest state. A state older than the node's own replica, such as that of a backup, proves nothing. A node may also
// be missing for a moment while a backup is restored, so the answer has to be the same twice.
//
// A demoted or removed manager uses the same request to find out whether Raft still counts on it.

const (
	// membershipAgain is the time between the two requests.
	membershipAgain = 3 * time.Second
	// dismissTime limits how long a former manager waits until Raft no longer counts on it.
	dismissTime = 15 * time.Second
	// dismissAsk is how often it asks the other managers.
	dismissAsk = 250 * time.Millisecond
	// dismissHear is how long it waits for an answer before it checks its own configuration of Raft again.
	dismissHear = time.Second
	// rejoinRemedy tells an operator how to bring back a node that missed a replacement of the authority.
	rejoinRemedy = "run `overlayctl join` here with a new token, which `overlayctl token show` on a manager prints; endpoints stay"
)

var otherAuthority = &health.Check{
	Name: "authority", Loss: true, Effect: "this node hears of no changes and can make none", Remedy: rejoinRemedy,
	Level: slog.LevelError, Message: "the authority of the cluster was replaced while this node was away; " + rejoinRemedy,
}

// synced finds out why a request for changes has failed: the managers may have another authority, or may have removed
// this node.
func (m *member) synced(ctx context.Context, err error) {
	if err == nil {
		m.health.Set(otherAuthority, "", nil)
		return
	}
	if errors.Is(err, identity.ErrOtherAuthority) {
		m.health.SetText(otherAuthority, "", "the authority of the cluster was replaced while this node was away, and the managers and this node do not trust each other any more")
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

// awaitDismissal waits until Raft no longer counts on this node, which the state no longer has as a manager. If the node
// stopped earlier, the others might lack the majority that they need to remove it.
func (m *member) awaitDismissal(ctx context.Context) {
	s, asked := m.manager.Server(), time.Now()
	ctx, cancel := context.WithTimeout(ctx, dismissTime)
	defer cancel()
	loop.Until(ctx, 20*time.Millisecond, func() bool {
		if s == nil || !s.Counts(m.self.ID) {
			return true
		}
		if time.Since(asked) < dismissAsk {
			return false
		}
		// The leader sends the change at most once, and not at all if an earlier message is still under way. So ask the
		// others, too.
		asked = time.Now()
		ctx, cancel := context.WithTimeout(ctx, dismissHear)
		defer cancel()
		a, ok := m.askMembership(ctx)
		return ok && a.Dismissed
	})
}

// askMembership asks the managers one after the other until one answers. ok reports whether its state is at least as
// new as that of this node, so that the answer counts.
func (m *member) askMembership(ctx context.Context) (a manager.Membership, ok bool) {
	cfg := m.creds.ClientTLS(identity.Expect{Role: statev1.Role_ROLE_MANAGER})
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return new(tls.Certificate), nil } // none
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
