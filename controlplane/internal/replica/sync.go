package replica

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// syncEvery is how often a worker asks a manager whether it has missed a change.
	syncEvery = 30 * time.Second
	// restingSync is that time for a resting node. The packaged alert takes a replica for stale after 10 minutes.
	restingSync = 8 * time.Minute
	// syncPause is the minimum time between two sync requests.
	syncPause = 100 * time.Millisecond
	// askEvery and maxAsks are the rate and the burst of RequestLimited.
	askEvery = 250 * time.Millisecond
	maxAsks  = 50
	// wholeEvery is the minimum time between two full fetches caused by diverged replicas.
	wholeEvery = time.Minute
)

// Request makes Follow fetch changes from a manager. It does not block.
func (s *Syncer) Request() { s.behind.Notify() }

// RequestLimited is a rate-limited Request, for triggers that an attacker can cause.
func (s *Syncer) RequestLimited() {
	if len(s.behind) == 0 && s.limiter.take(time.Now()) {
		s.Request()
	}
}

type limiter struct {
	mu   sync.Mutex
	full time.Time // when maxAsks requests are possible again
}

func (l *limiter) take(now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.full.Before(now) {
		l.full = now
	}
	if l.full.Sub(now) > (maxAsks-1)*askEvery {
		return false
	}
	l.full = l.full.Add(askEvery)
	return true
}

// Confirmed returns when the replica was last confirmed up to date, or zero.
func (s *Syncer) Confirmed() time.Time { return *s.confirmed.Load() }

// Follow keeps the replica up to date by asking the managers, until ctx ends. It passes the result of each attempt to
// synced. A manager asks only while it knows no leader, and otherwise relies on Raft.
func (s *Syncer) Follow(ctx context.Context, synced func(context.Context, error)) {
	for resting := restingSync; ctx.Err() == nil && s.peers.AwaitPoll(ctx, s.behind, loop.Jitter(syncEvery), resting); {
		if store, leader := s.Raft.Agreed(); leader != "" {
			s.align(ctx, store)
			s.confirmed.Store(new(time.Now()))
			continue
		}
		err := s.sync(ctx)
		if err == nil {
			resting = restingSync
			s.confirmed.Store(new(time.Now()))
		} else if ctx.Err() == nil {
			resting = 0 // a failed request is not put off
			s.log.Debug("cannot ask the managers for changes", "error", err)
			s.gap.want(s.tables.Index()+1, "")
		}
		synced(ctx, err)
		loop.Sleep(ctx, syncPause)
	}
}

// align replaces this manager's replica if it has changes that are not in Raft. That happens after a rollback, for
// example when a manager's disk was restored from an older image.
func (s *Syncer) align(ctx context.Context, store *state.Store) {
	differs := s.differs.Swap(false)
	index, sum := s.position()
	if !differs && !store.Forked(index, sum) {
		return
	}
	if s.Raft.CatchUp(ctx, store) != nil {
		return
	}
	// The store now has everything that was committed when the replica was read.
	if !store.Forked(index, sum) {
		return
	}
	s.log.Warn("the replica has changes that the managers did not agree on; replacing it", "index", index, "agreed", store.Index())
	if err := s.mirror(store, byFork); err != nil {
		s.log.Error("cannot replace the replica", "error", err)
	}
}

// sync asks one manager for every change that the replica lacks. If no known manager answers, it looks for others.
func (s *Syncer) sync(ctx context.Context) error {
	// If replicas with the same index differ, one of them is wrong. The whole state is expensive to fetch, and any node
	// can claim a difference, so wholeEvery limits that. A node that cannot apply a change may still be able to load
	// the whole state.
	differs := s.differs.Swap(false)
	whole := (differs || s.stuck()) && time.Since(s.wholeAt) > wholeEvery
	if whole {
		s.wholeAt = time.Now()
	}
	if whole && differs {
		s.log.Warn("the replica differs from another node's; fetching it again")
	}
	err := s.Fetch(ctx, s.peers.AnyManager(peer.SyncTimeout), whole)
	if !peer.IsTransient(err) {
		return err
	}
	fetchAt := func(address string) bool { // any manager at this address will do
		return s.Fetch(ctx, s.peers.Manager(peer.Manager{Address: address}, peer.SyncTimeout), whole) == nil
	}
	for left := s.candidates(); len(left) > 0; {
		at, err := s.peers.FindManager(ctx, left, peer.CallTimeout)
		if err != nil {
			break
		}
		if fetchAt(at) {
			s.log.Info("no known manager answers; using another one", "manager", at)
			return nil
		}
		left = slices.DeleteFunc(left, func(a string) bool { return a == at })
	}
	for _, at := range s.askWorkers(ctx) {
		if fetchAt(at) {
			s.log.Info("no known manager answers; another node knew this one", "manager", at)
			return nil
		}
	}
	return err
}

// Fetch updates the replica from a manager. whole asks for a snapshot even if batches would do.
func (s *Syncer) Fetch(ctx context.Context, from peer.Target, whole bool) error {
	return from(ctx, func(ctx context.Context, c peer.Conn) error {
		waiting := s.replica.needed.Load() != 0
		index, sum := s.position()
		stream, err := c.Sync(ctx, &peerv1.SyncRequest{Since: index, Sum: sum, Whole: whole || waiting})
		if err != nil {
			return err
		}
		defer stream.Close()
		var snapshot bytes.Buffer // load it only when it is complete: loading blocks others
		var batches []*statev1.Batch
		why := bySnapshot
		for stream.Receive() {
			switch b := stream.Msg().Batch; {
			case b == nil:
				snapshot.Write(stream.Msg().Snapshot)
				why = causeOf(stream.Msg())
			case b.ClusterId != s.peers.Self.ClusterID:
				return fmt.Errorf("the batch belongs to cluster %s", b.ClusterId)
			default:
				batches = append(batches, b)
			}
		}
		if err := stream.Err(); err != nil {
			return err
		}
		if len(batches) > 0 {
			return s.Apply(batches...)
		}
		if snapshot.Len() == 0 {
			return nil
		}
		return s.change(why, func() ([]*statev1.Delta, error) { return s.tables.Load(&snapshot) })
	})
}

// causeOf returns why a manager sends a snapshot. A restore may fork the history too, but it is the operator's command.
func causeOf(res *peerv1.SyncResponse) cause {
	if res.Restored {
		return byRestore
	}
	return snapshotCause(res.Forked)
}

// askWorkers asks some workers for manager addresses that this node does not know. All managers may have been replaced
// or moved while this host was off. The workers need not be trusted, because a manager must authenticate.
func (s *Syncer) askWorkers(ctx context.Context) (out []string) {
	known := s.peers.ManagerAddresses()
	for _, n := range peer.Sample(s.peers.Workers()) {
		res, err := peer.Ask(ctx, s.peers.Node(n, peer.QuickTimeout), peer.Conn.GetManagers, &peerv1.GetManagersRequest{})
		if err != nil {
			s.log.Debug("cannot ask a node where the managers are", "peer", n.Name, "error", err)
		}
		for _, m := range peer.ManagersFromWire(res.GetManagers()) {
			if !slices.Contains(known, m.Address) && len(out) < peer.SampleSize*peer.SampleSize {
				known, out = append(known, m.Address), append(out, m.Address)
			}
		}
	}
	return out
}

// candidates returns addresses to search for unknown managers. After a cluster is recreated from a backup at another
// address, its manager appears in gossip but in no replica. candidates assumes that it uses this node's control port.
// It also returns gossip addresses of known nodes that the replica lacks, and worker addresses, because a manager may
// have swapped addresses with a worker. Every candidate must authenticate as a manager.
func (s *Syncer) candidates() []string {
	g, self := s.peers.Gossip(), s.peers.Self
	if g == nil {
		return nil
	}
	var out []string
	for _, m := range g.Members() {
		a := m.Addr.Addr().Unmap()
		livePeer := m.State == gossip.Alive && m.NodeID != self.ID
		if livePeer && !addr.IsPlaceholder(a) && !slices.Contains(state.Addresses(s.tables.Node(m.NodeID)), a) {
			out = append(out, netip.AddrPortFrom(a, self.ControlPort).String())
		}
	}
	out = peer.Sample(out)
	if s.peers.Store() != nil {
		return out // at the addresses below, this manager itself might answer
	}
	if !peer.IsManager(s.tables.Node(self.ID)) {
		// A manager may have taken this node's address already, in the last change that arrived here.
		for _, a := range s.peers.Addresses() {
			out = append(out, netip.AddrPortFrom(a, self.ControlPort).String())
		}
	}
	var workers []string
	for _, n := range s.peers.Workers() {
		if at := peer.Preferred(peer.HostPorts(n, n.ControlPort)); at != "" && !n.BehindNat {
			workers = append(workers, at)
		}
	}
	return append(out, peer.Sample(workers)...)
}
