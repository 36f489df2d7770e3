package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/internal/loop"
)

// Gossip loses batches, cannot carry large ones, and needs keys that rotate. So a worker that reaches no manager asks
// other workers, in two ways. Neither needs trust in them:
//
//   - The other worker relays a TCP connection to a manager: see peer.Client.Relayed. This gets batches, snapshots and
//     gossip keys. It is not used for changes.
//   - If that worker reaches no manager either, it sends the signed batches of its journal.

const (
	// relayAfter is how long gossip and the managers have to close a gap before other workers are asked.
	relayAfter = 500 * time.Millisecond
	// maxRelayPause caps the backoff between attempts that make no progress. Any node can claim to be ahead.
	maxRelayPause = 8 * time.Second
)

var errAfterRollback = errors.New("the managers have gone back, so only they can tell which changes are current")

// relay holds the requests for relayLoop.
type relay struct {
	wake loop.Signal

	mu     sync.Mutex
	wanted uint64 // highest index that the replica should reach
	ahead  string // ID of the last node that claimed to be ahead
}

// want asks for the changes up to index. node has them; "" = unknown.
func (r *relay) want(index uint64, node string) {
	r.mu.Lock()
	r.wanted, r.ahead = max(r.wanted, index), cmp.Or(node, r.ahead)
	r.mu.Unlock()
	r.wake.Notify()
}

// relayLoop keeps a worker up to date through other workers while it reaches no manager.
func (s *Syncer) relayLoop(ctx context.Context) {
	backoff := loop.Backoff{Min: relayAfter, Max: maxRelayPause}
	for loop.Wait(ctx, s.relay.wake, loop.Idle) {
		s.relay.mu.Lock()
		wanted := s.relay.wanted
		s.relay.wanted = 0
		s.relay.mu.Unlock()
		loop.Sleep(ctx, backoff.Fail(time.Now()))
		before := s.tables.Index()
		needed := before < wanted && s.peers.Store() == nil && !s.peers.ReachesManager(ctx)
		if needed {
			s.fetchFromWorkers(ctx, wanted)
		}
		if !needed || s.tables.Index() != before {
			backoff.Reset()
		}
	}
}

// Relays returns a few other workers to ask: first the one that claimed to be ahead, then those that are alive.
func (s *Syncer) Relays() []*statev1.Node {
	s.relay.mu.Lock()
	ahead := s.relay.ahead
	s.relay.mu.Unlock()
	alive := s.peers.Alive()
	all := peer.Rank(s.peers.Workers(), func(n *statev1.Node) int {
		switch {
		case !alive[n.Id]:
			return 2
		case n.Id != ahead:
			return 1
		}
		return 0
	})
	return all[:min(len(all), peer.SampleSize)]
}

func (s *Syncer) fetchFromWorkers(ctx context.Context, wanted uint64) {
	for _, via := range s.Relays() {
		err := s.Fetch(ctx, s.peers.Relayed(via, peer.SyncTimeout), false)
		if err != nil {
			s.log.Debug("cannot reach a manager through another worker", "peer", via.Name, "error", err)
			if err := s.ReadJournal(ctx, via); err != nil {
				s.log.Debug("cannot get changes from another worker", "peer", via.Name, "error", err)
			}
		}
		if err == nil || s.tables.Index() >= wanted {
			return
		}
	}
}

// ReadJournal applies the signed batches that another node has beyond the replica.
func (s *Syncer) ReadJournal(ctx context.Context, from *statev1.Node) error {
	// A node that has missed a rollback still has the batches of the former history. They are signed, and their indexes may fit.
	if f := s.replica.Forks; f != nil && s.tables.Index() <= f.AbandonedIndex() {
		return errAfterRollback
	}
	return s.peers.Node(from, peer.CallTimeout)(ctx, func(ctx context.Context, c peer.Conn) error {
		for {
			before := s.tables.Index()
			var messages [][]byte
			if err := c.GetJSON(ctx, fmt.Sprintf("%s?since=%d", JournalPath, before), peer.MaxMessage, &messages); err != nil {
				return err
			}
			for _, message := range messages[:min(len(messages), journalPage)] {
				s.Deliver(message) // verifies the signature
			}
			if len(messages) < journalPage || s.tables.Index() == before {
				return nil
			}
		}
	})
}
