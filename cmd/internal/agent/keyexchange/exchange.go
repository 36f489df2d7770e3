package keyexchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/cmd/internal/agent/keyexchange/stream"
	"github.com/overlayd/overlayd/cmd/internal/convert"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/cause"
	"github.com/overlayd/overlayd/controlplane"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep"
)

const (
	// minKeyPause and maxKeyPause bound the backoff after a failed key request.
	minKeyPause = 50 * time.Millisecond
	maxKeyPause = 5 * time.Second
	// keysAtOnce is how many nodes are asked at the same time.
	keysAtOnce = 32
	// stillWanted is how long to ask for a key after the VTEP has requested it, which it repeats every second.
	stillWanted = 5 * time.Second
	// reportAfter is how long key requests to a node must fail before that is reported.
	reportAfter = 5 * time.Second
)

// VTEP is what an Exchange needs of a VTEP. See *vtep.VTEP for the methods.
type VTEP interface {
	OpenWith(peer netip.Addr, k seal.Key) error
	SealWith(peer netip.Addr, k seal.Key) error
	ForgetKeys(peer netip.Addr)
	OnKeysWanted(f func(peers []netip.Addr))
	Keys() []vtep.KeyStatus
}

// Cluster is what an Exchange needs of the control plane. *controlplane.Node implements it.
type Cluster interface {
	SealKey(ctx context.Context, node string, askBack bool) (seal.Key, error)
	OpenSealed(f controlplane.SealOpener)
	Alive() map[string]bool
}

// Exchange fetches the keys that the VTEP needs from other nodes, and installs the keys that this node issues to them.
type Exchange struct {
	cp   Cluster
	log  *slog.Logger
	wake loop.Signal

	wanted atomic.Pointer[[]netip.Addr] // the VTEP's latest list of peers that need a key

	streams *stream.Mux
	paths   atomic.Pointer[pathVTEP] // carries the streams; nil = nothing does

	mu    sync.Mutex
	vtep  VTEP                // nil while there is none
	peers map[string]*keyPeer // by ID: all nodes that the VTEP knows
}

// keyPeer is another node.
type keyPeer struct {
	name    string
	address netip.Addr // its identifying address
	given   bool       // it has a key from this node
	request *request   // nil = no key is being fetched
	asking  bool       // a call is under way
	wanted  time.Time  // when the VTEP last needed its key
	due     time.Time  // time of the next request; zero = none
	retry   loop.Backoff
	problem string    // why the last request failed, or ""
	since   time.Time // when the problem began
}

// needsKey reports whether the node has to ask this one for a key too.
func (p *keyPeer) needsKey(keyless func() map[netip.Addr]bool) bool {
	return !p.given || keyless()[p.address]
}

// request comprises all attempts to get one key. It lasts until one succeeds, or the key is no longer needed.
type request struct {
	id      string // of the node
	peer    *keyPeer
	address netip.Addr // of the node, for use without the lock
	ctx     context.Context
	cancel  context.CancelFunc
}

// endRequest stops all attempts. Their results are ignored, so that an older key never replaces a newer one.
func (p *keyPeer) endRequest() {
	if p.request != nil {
		p.request.cancel()
	}
	p.request, p.asking, p.due, p.problem = nil, false, time.Time{}, ""
	p.retry.Reset()
}

// New returns an Exchange without a VTEP.
func New(cp Cluster, log *slog.Logger) *Exchange {
	r := &Exchange{cp: cp, log: log, wake: loop.NewSignal(), peers: map[string]*keyPeer{}}
	r.streams = stream.New(r.sendSegment)
	cp.OpenSealed(r.open)
	return r
}

// Use sets the VTEP that gets the keys; nil means none.
func (r *Exchange) Use(s VTEP) {
	r.mu.Lock()
	for _, p := range r.peers {
		p.endRequest()
		r.streams.Forget(p.address)
	}
	r.vtep, r.peers = s, map[string]*keyPeer{}
	r.mu.Unlock()
	r.usePaths(s)
	if s != nil {
		s.OnKeysWanted(r.want)
	}
}

// SetNode records the address of a node. Its keys follow it to a new address if they can, and otherwise become invalid.
func (r *Exchange) SetNode(id, name string, address netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.peers[id]; p != nil && (p.address == address || r.move(p, address)) {
		p.name = name
		return
	}
	r.drop(id)
	r.peers[id] = &keyPeer{name: name, address: address, retry: loop.Backoff{Min: minKeyPause, Max: maxKeyPause, Jitter: true}}
}

// keyMover is a VTEP that keeps the keys of a peer whose address changes.
type keyMover interface {
	MoveKeys(from, to netip.Addr) error
}

var _ keyMover = (*vtep.VTEP)(nil)

// move changes the address of a node together with its keys, because new ones take a slow line six round trips. It refuses while another
// node has either address, as during a swap: the keys there may be that node's. r.mu is held.
func (r *Exchange) move(p *keyPeer, to netip.Addr) (moved bool) {
	for _, other := range r.peers {
		if other != p && (other.address == p.address || other.address == to) {
			return false
		}
	}
	mover, able := r.vtep.(keyMover)
	if !able || mover.MoveKeys(p.address, to) != nil {
		return false
	}
	p.endRequest()
	r.streams.Forget(p.address)
	p.address = to
	return true
}

// RemoveNode removes a node and its keys. When it returns, nothing is accepted from the node any more.
func (r *Exchange) RemoveNode(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drop(id)
}

func (r *Exchange) drop(id string) {
	p := r.peers[id]
	if p == nil {
		return
	}
	delete(r.peers, id)
	p.endRequest()
	r.streams.Forget(p.address)
	if r.vtep != nil {
		r.vtep.ForgetKeys(p.address)
	}
}

// want records the peers for which the VTEP needs a key. The VTEP repeats this every second.
func (r *Exchange) want(peers []netip.Addr) {
	r.wanted.Store(&peers)
	r.wake.Notify()
}

// takeWanted schedules requests to the nodes that the VTEP has named since the last time. r.mu is held.
func (r *Exchange) takeWanted() {
	peers := r.wanted.Swap(nil)
	if peers == nil {
		return
	}
	wanted := make(map[netip.Addr]bool, len(*peers))
	for _, a := range *peers {
		wanted[a] = true
	}
	now := time.Now()
	for _, p := range r.peers {
		if !wanted[p.address] {
			continue
		}
		p.wanted = now
		if !p.asking && p.due.IsZero() {
			p.due = now
		}
	}
}

// open installs a key that this node has issued to another node.
func (r *Exchange) open(node string, k seal.Key, askBack bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.vtep == nil {
		return errors.New("this node does not forward for the cluster yet")
	}
	p := r.peers[node]
	if p == nil {
		return fmt.Errorf("this node does not know yet where node %s is", node)
	}
	if err := r.vtep.OpenWith(p.address, k); err != nil {
		return err
	}
	p.given = true
	if askBack && !p.asking {
		p.wanted = time.Now()
		p.due = p.wanted
		r.wake.Notify()
	}
	return nil
}

// Run asks the other nodes for keys until ctx ends.
func (r *Exchange) Run(ctx context.Context) {
	var asking sync.WaitGroup
	defer asking.Wait()
	slots := semaphore.NewWeighted(keysAtOnce)
	call := func(q *request, askBack bool) {
		if slots.Acquire(q.ctx, 1) != nil {
			return // the request has ended
		}
		defer slots.Release(1)
		k, err := r.cp.SealKey(q.ctx, q.id, askBack)
		r.end(q, k, err)
	}
	asking.Go(func() { r.servePaths(ctx) })
	loop.Run(ctx, r.wake, func() time.Duration {
		return r.begin(func(id string, p *keyPeer, askBack bool) {
			q := p.request
			if q == nil {
				q = &request{id: id, peer: p, address: p.address}
				q.ctx, q.cancel = context.WithCancel(ctx)
				p.request = q
				asking.Go(func() { r.askOverPath(q) })
			}
			asking.Go(func() { call(q, askBack) })
		})
	})
}

// begin calls ask for each node that is due, and returns the time until the next one. ask runs with r.mu held.
func (r *Exchange) begin(ask func(id string, p *keyPeer, askBack bool)) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.takeWanted()
	next := loop.Idle
	keyless := sync.OnceValue(r.keyless)
	for id, p := range r.peers {
		if p.asking || p.due.IsZero() {
			continue
		}
		if wait := time.Until(p.due); wait > 0 {
			next = min(next, wait)
			continue
		}
		p.due = time.Time{}
		if time.Since(p.wanted) > stillWanted {
			p.endRequest()
			continue
		}
		p.asking = true
		ask(id, p, p.needsKey(keyless))
	}
	return next
}

// keyless returns the peers from which the VTEP accepts nothing, as after it has forgotten its keys. r.mu is held.
func (r *Exchange) keyless() map[netip.Addr]bool {
	out := map[netip.Addr]bool{}
	if r.vtep != nil {
		for _, k := range r.vtep.Keys() {
			out[k.Peer] = k.Opens == 0
		}
	}
	return out
}

// end handles the answer of a node.
func (r *Exchange) end(q *request, k seal.Key, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := q.peer
	if p.request != q || r.vtep == nil {
		return // another attempt has won, or the node was removed or changed its address meanwhile
	}
	p.asking = false
	if err == nil {
		err = r.vtep.SealWith(p.address, k)
	}
	if err == nil {
		if p.problem != "" {
			r.log.Info("a node gives keys for encrypted networks again", "peer", p.name)
		}
		p.endRequest()
		return
	}
	if p.problem == "" {
		p.since = time.Now()
	}
	if text := convert.ErrorText(err); p.problem != text {
		p.problem = text
		r.log.Debug("a node gives no key for encrypted networks yet", "peer", p.name, "error", err)
	}
	p.due = time.Now().Add(p.retry.Fail(time.Now()))
	r.wake.Notify()
}

// Findings reports the nodes whose key requests fail, except those that gossip reports dead.
func (r *Exchange) Findings() []*overlaydv1.Finding {
	alive := r.cp.Alive()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.vtep == nil {
		return nil
	}
	keys := map[netip.Addr]vtep.KeyStatus{}
	for _, k := range r.vtep.Keys() {
		keys[k.Peer] = k
	}
	var out []*overlaydv1.Finding
	for id, p := range r.peers {
		k, partner := keys[p.address]
		up, heard := alive[id]
		dead := heard && !up
		keepsFailing := p.problem != "" && time.Since(p.since) >= reportAfter
		if dead || !partner || !keepsFailing {
			continue
		}
		why := cause.ClusterSealKey
		if !k.Sealed.IsZero() {
			why = cause.ClusterSealKeyRenewal
		}
		out = append(out, why.With(cause.Args{"peer": p.name, "error": p.problem}).Finding())
	}
	slices.SortFunc(out, func(a, b *overlaydv1.Finding) int { return cmp.Compare(cause.Of(a).Peer(), cause.Of(b).Peer()) })
	return out
}
