package split

import (
	"context"
	"crypto/tls"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// searchTime is how long after a recovery this node calls the former managers. Their addresses may go to other hosts.
const searchTime = 30 * 24 * time.Hour

// suspects returns the addresses at which a manager of another side may answer. A healthy cluster has none.
func (d *Detector) suspects(ctx context.Context, s *manager.Server) (out []peer.Manager) {
	leader, _ := s.Raft.Leader()
	if leader == "" {
		return nil
	}
	managers := slices.DeleteFunc(d.peers.Others(s.Store.Nodes()), func(n *statev1.Node) bool { return !peer.IsManager(n) })
	for _, a := range peer.AskAll(managers, func(n *statev1.Node) ([]peer.Manager, error) {
		to := d.peers.Manager(peer.Manager{ID: n.Id, Address: peer.Preferred(d.peers.Controls(n))}, peer.QuickTimeout)
		if view, _ := peer.Ask(ctx, to, peer.Conn.GetRaft, &peerv1.GetRaftRequest{}); view.GetLeader() == leader {
			return askReport(ctx, to).Rivals, nil
		}
		return peer.ManagersFromWire(peer.ManagersToWire([]*statev1.Node{n}, d.peers.Controls)), nil
	}) {
		out = append(out, a.Value...)
	}
	if r := d.manager.Recovery; r != nil && time.Since(r.Time) < searchTime {
		isOurs := func(m peer.Manager) bool { return peer.IsManager(s.Store.Node(m.ID)) }
		out = append(out, slices.DeleteFunc(slices.Clone(r.Managers), isOurs)...)
	}
	for _, r := range d.rivals {
		out = append(out, peer.Manager{Address: r.address})
	}
	for range len(d.hints) {
		out = append(out, peer.Manager{Address: netip.AddrPortFrom(<-d.hints, d.peers.Self.ControlPort).String()})
	}
	seen := map[string]bool{}
	return slices.DeleteFunc(out, func(m peer.Manager) bool {
		repeated := seen[m.Address]
		seen[m.Address] = true
		return repeated
	})
}

// check returns the suspects that follow another leader. This manager's leader was elected before they answer, and has a
// quorum in the same term afterwards. Within one Raft group, no other leader can have had a quorum in between.
func (d *Detector) check(ctx context.Context, s *manager.Server, suspects []peer.Manager) (found []peer.Manager) {
	term := s.Raft.View().Term
	leader, _ := s.Raft.Leader()
	if leader == "" {
		return nil
	}
	for _, a := range peer.AskAll(suspects, func(m peer.Manager) (string, error) { return d.rivalAt(ctx, m.Address, leader) }) {
		if a.Value != "" {
			found = append(found, peer.Manager{ID: a.Value, Address: a.From.Address})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, peer.CallTimeout)
	defer cancel()
	if found == nil || d.manager.CatchUp(ctx, s.Store) != nil || s.Raft.View().Term != term || s.Store.Node(d.peers.Self.ID) == nil {
		return nil
	}
	return found
}

// rivalAt returns the ID of the manager at an address, if it has a leader with a quorum, and that is not the given one.
// Older releases answer both requests.
func (d *Detector) rivalAt(ctx context.Context, address, leader string) (id string, err error) {
	ctx, cancel := context.WithTimeout(ctx, peer.CallTimeout)
	defer cancel()
	// The role is checked after the handshake, because a worker would log a failed one.
	conn, err := d.peers.Network.Connect(ctx, address, d.peers.AnonymousTLS(identity.Expect{}), peer.ProtocolAPI)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	other, err := identity.Peer(conn.ConnectionState())
	if err != nil || other.Role != statev1.Role_ROLE_MANAGER || other.NodeID == d.peers.Self.ID {
		return "", err
	}
	call := peer.Dialed(address, 0, func(context.Context) (*tls.Conn, error) { return conn, nil })
	err = call(ctx, func(ctx context.Context, c peer.Conn) error {
		// A manager answers this only after its leader has confirmed a quorum.
		var there manager.Membership
		if err := c.GetJSON(ctx, manager.MembershipPath+"?node="+url.QueryEscape(d.peers.Self.ID), peer.MaxAnswer, &there); err != nil {
			return err
		}
		if there.Member {
			view, err := peer.Ask(ctx, peer.Dialed(address, 0, func(ctx context.Context) (*tls.Conn, error) {
				return d.peers.Connect(ctx, identity.Expect{NodeID: other.NodeID}, address)
			}), peer.Conn.GetRaft, &peerv1.GetRaftRequest{})
			if err != nil || view.Leader == "" || view.Leader == leader || view.Trouble != "" {
				return err
			}
		}
		id = other.NodeID
		_ = c.GetJSON(ctx, hintPath, peer.MaxAnswer, new(struct{})) // an older release lacks the path
		return nil
	})
	return id, err
}
