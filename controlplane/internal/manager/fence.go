package manager

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

var errFenced = errors.New("it follows another leader")

// Fence blocks Raft between the two sides of a split cluster. Raft assumes one history: the side with the higher term
// would overwrite the other, and with equal terms the logs would mix unnoticed.
//
// After a recovery the other managers are not voters. The fence concerns only such servers, so it cannot cost a quorum.
type Fence struct {
	s        *Server
	open     atomic.Bool // s.Raft is set
	excluded sync.Map    // node IDs
}

// Exclude keeps a manager of the other side out even while it has no leader. That lasts until it has deleted its log.
func (f *Fence) Exclude(id string) { f.excluded.Store(id, true) }

func (f *Fence) voters() (ids []string) {
	for _, x := range f.s.Raft.Servers() {
		if x.Voter {
			ids = append(ids, x.ID)
		}
	}
	return ids
}

// accept checks an incoming connection. Only leaders and candidates call, so a caller has to be a voter. A manager
// without a leader accepts all, because its configuration may be out of date.
func (f *Fence) accept(id string) error {
	recovered := f.s.m.Recovery != nil
	if !f.open.Load() {
		if recovered {
			return errFenced
		}
		return nil
	}
	voters, self := f.voters(), f.s.peers.Self.ID
	leader, _ := f.s.Raft.Leader()
	if recovered && slices.Equal(voters, []string{self}) {
		leader = self // also before it has elected itself
	}
	if leader == "" || leader == id || slices.Contains(voters, id) {
		return nil
	}
	return errFenced
}

// dial checks an outgoing connection. A nonvoter must have no leader, or one of this side.
func (f *Fence) dial(ctx context.Context, id, address string) error {
	if !f.open.Load() {
		return errNoManager
	}
	voters := f.voters()
	if slices.Contains(voters, id) {
		return nil
	}
	view, err := peer.Ask(ctx, peer.Dialed(address, 0, func(ctx context.Context) (*tls.Conn, error) {
		return f.s.peers.DialManager(ctx, peer.Manager{ID: id, Address: address}, peer.ProtocolAPI)
	}), peer.Conn.GetRaft, &peerv1.GetRaftRequest{})
	if err != nil {
		return fmt.Errorf("ask for its leader: %w", err)
	}
	if slices.Contains(voters, view.Leader) || len(view.Servers) == 0 && view.Trouble == "" {
		f.excluded.Delete(id)
	} else if _, excluded := f.excluded.Load(id); excluded || view.Leader != "" {
		return errFenced
	}
	return nil
}
