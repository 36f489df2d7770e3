package vtep

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/internal/revert"
)

// Sealed networks need two keys for each pair of hosts, one for each direction. The VTEP says which it lacks and uses those that it
// is given. How two hosts agree on a key is for others to say; this is what they have to keep to:
//
//  1. OnKeysWanted names a peer: this host needs a key for what it sends there. It asks the peer for one, over a connection that
//     proves who each of the two is, and gives seal.RandomLen fresh random bytes.
//  2. The peer chooses an index and as many bytes, both at random, makes the key with seal.Derive, calls OpenWith, and only then
//     answers. If OpenWith says that the index is taken, it chooses another.
//  3. This host makes the same key and calls SealWith.
//
// Both hosts may do so at once, as the two keys have nothing to do with each other. An answer that is lost does no harm: the peer
// forgets the key that nobody uses. Keys are in memory alone: whoever restarts asks anew.

const (
	keysEvery = time.Second // how often keys are looked at
	// renewAfter is the age from which a key is replaced if there is traffic.
	renewAfter = 120 * time.Second
	// keyLife is how long frames are sealed with one key at most, if no other can be had, and keySpare is how long before a new one is
	// asked for even without traffic.
	keyLife  = time.Hour
	keySpare = 10 * time.Minute
	// oldKeyFor is how long datagrams under an old key are taken after the first under a newer one.
	oldKeyFor = 30 * time.Second
	// unknownKeyFor is how long a key is still used if its receiver does not know it and no other can be had. It does not end
	// at once, because a datagram that somebody copies to a third host causes the same report.
	unknownKeyFor = 2 * time.Second
	// keysTaken is under how many keys of one VTEP datagrams are taken at most. What pushes one out is that others were asked for
	// since.
	keysTaken = 16
)

// keyring holds the keys of sealed networks. The tables have those that are in use.
type keyring struct {
	tables *forward.Tables
	lanes  int // workers
	log    *slog.Logger
	wanted atomic.Pointer[func([]netip.Addr)]
	news   chan struct{} // holds one when it is to be looked at

	mu    sync.Mutex
	peers map[netip.Addr]*peerKeys // by the name of the VTEP
}

// peerKeys are those that this host shares with one VTEP.
type peerKeys struct {
	vtep     fdb.VTEPID
	sealing  *seal.Sealing // nil: none
	since    time.Time     // when that was given
	bytes    uint64        // sealed with it until the last look
	due      bool          // another is wanted
	replayed bool          // the receiver has reported replays
	unknown  bool          // the receiver does not know the key
	end      time.Time     // when the key stops being used
	last     [sha256.Size]byte
	opening  []*openingKey // oldest first
}

type openingKey struct {
	*seal.Opening
	since    time.Time
	outdated time.Time // since when a newer one is in use; zero: none is
}

func newKeyring(t *forward.Tables, lanes int, log *slog.Logger) *keyring {
	return &keyring{tables: t, lanes: lanes, log: log, news: make(chan struct{}, 1), peers: map[netip.Addr]*peerKeys{}}
}

// OnKeysWanted has f called with the peers for which this host needs a key to send: those that take part in a sealed network of
// this host and for which it has none, whose key comes to its end (after 120 seconds with traffic, or 256 GiB), and those that say that
// they do not know it. f is called at once when a peer is new among them, and again every second for all of them until SealWith has been
// called. It must not block. It is called before Run.
func (v *VTEP) OnKeysWanted(f func(peers []netip.Addr)) { v.keys.wanted.Store(&f) }

// OpenWith takes datagrams of sealed networks under k from now on, as coming from peer, wherever they come from. It is called
// before peer is told of k, which must be fresh: what was repeated under an old one would be taken again. Older keys of the peer are taken until 30 seconds after the first datagram under a newer one. The error
// wraps ErrKeyIndex if there is a key of this index already.
func (v *VTEP) OpenWith(peer netip.Addr, k seal.Key) error {
	id, err := v.keyPartner(peer)
	if err != nil {
		return fmt.Errorf("taking datagrams of %v under %v: %w", peer, k, err)
	}
	if err := v.keys.open(id, peer, k, time.Now()); err != nil {
		return fmt.Errorf("taking datagrams of %v under %v: %w", peer, k, err)
	}
	return nil
}

// ErrKeyIndex means that another key has the index already.
var ErrKeyIndex = errors.New("there is a key of this index: choose another at random")

// SealWith seals what goes to peer on sealed networks with k from now on, and forgets the key before. k must be fresh: a key that was
// given before is refused, as its numbers would begin anew.
func (v *VTEP) SealWith(peer netip.Addr, k seal.Key) error {
	id, err := v.keyPartner(peer)
	if err != nil {
		return fmt.Errorf("sealing for %v with %v: %w", peer, k, err)
	}
	if err := v.keys.seal(id, peer, k, time.Now()); err != nil {
		return fmt.Errorf("sealing for %v with %v: %w", peer, k, err)
	}
	v.tablesChanged() // frames may wait for it
	return nil
}

// ForgetKeys forgets all keys of peer, in both directions: it was removed from the cluster. When ForgetKeys returns, no worker seals or
// opens anything with them any more. As long as peer takes part in a sealed network, OnKeysWanted goes on naming it.
func (v *VTEP) ForgetKeys(peer netip.Addr) {
	v.keys.forget(peer)
	v.change.Lock()
	defer v.change.Unlock()
	_ = v.onWorkers(func(*worker) error { return nil }) // they end the batch that they have in hand
}

// keyPartner returns the number of the VTEP with this name, which may not take part in any network yet.
func (v *VTEP) keyPartner(peer netip.Addr) (fdb.VTEPID, error) {
	if id, ok := v.idOf(peer); ok {
		return id, nil
	}
	if err := unicast(peer); err != nil {
		return 0, err
	}
	v.change.Lock()
	defer v.change.Unlock()
	return v.number([]netip.Addr{peer})[0], nil
}

// of returns the keys of a peer. The mutex is held.
func (k *keyring) of(id fdb.VTEPID, peer netip.Addr) *peerKeys {
	p := k.peers[peer]
	if p == nil {
		p = &peerKeys{vtep: id}
		k.peers[peer] = p
	}
	return p
}

func (k *keyring) open(id fdb.VTEPID, peer netip.Addr, key seal.Key, now time.Time) error {
	o, err := seal.NewOpening(key)
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.of(id, peer)
	if !k.tables.OpenWith(id, o) {
		return ErrKeyIndex
	}
	p.opening = append(p.opening, &openingKey{Opening: o, since: now})
	if len(p.opening) > keysTaken {
		at := 0
		if p.newestUsed() == 0 { // the sender has not come to know another yet
			at = 1
		}
		k.tables.CloseKeys(p.opening[at].Index())
		p.opening = slices.Delete(p.opening, at, at+1)
	}
	return nil
}

// newestUsed returns which of the keys under which datagrams are taken is the newest that has been used, or -1.
func (p *peerKeys) newestUsed() int {
	for i := len(p.opening) - 1; i >= 0; i-- {
		if p.opening[i].Used() {
			return i
		}
	}
	return -1
}

func (k *keyring) seal(id fdb.VTEPID, peer netip.Addr, key seal.Key, now time.Time) error {
	s, err := seal.NewSealing(key, k.lanes)
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.of(id, peer)
	sum := sha256.Sum256(key.Secret[:])
	if sum == p.last {
		return errors.New("this key was given before: agree on a new one")
	}
	p.sealing, p.since, p.bytes, p.last = s, now, 0, sum
	p.due, p.replayed, p.unknown, p.end = false, false, false, now.Add(keyLife)
	k.tables.SealWith(id, s)
	return nil
}

func (k *keyring) forget(peer netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.peers[peer]
	if p == nil {
		return
	}
	k.tables.SealWith(p.vtep, nil)
	indices := make([]uint32, 0, len(p.opening))
	for _, o := range p.opening {
		indices = append(indices, o.Index())
	}
	k.tables.CloseKeys(indices...)
	p.sealing, p.opening = nil, nil
}

// lost notes that the receiver of a key does not know it. The receiver has restarted, or this host was reverted to a
// snapshot and repeats nonces.
func (k *keyring) lost(index uint32) {
	k.mu.Lock()
	for _, p := range k.peers {
		if p.sealing != nil && p.sealing.Index() == index {
			p.due, p.unknown = true, true
		}
	}
	k.mu.Unlock()
	k.wake()
}

// unknownKey has the sender of sealed datagrams told that they cannot be opened.
// Without path probes it is not told, and asks for another key when this one is 120 seconds old.
func (in *socketReader) unknownKey(k *forward.UnknownKey) {
	if in.mayTell(k.From) {
		in.w.v.prober.Rekey(in.local, k.From, k.Index)
	}
}

// mayTell allows one message about keys a second to an address, because anybody can send datagrams from it.
func (in *socketReader) mayTell(to netip.Addr) bool {
	at, second := to.As16()[15], in.w.v.now()/1e9+1
	if in.w.v.prober == nil || in.told[at] == second {
		return false
	}
	in.told[at] = second
	return true
}

// wake has the goroutine keys look at once.
func (k *keyring) wake() {
	select {
	case k.news <- struct{}{}:
	default:
	}
}

// tend takes away the keys whose time is over, and returns which of the partners a key is wanted for.
func (k *keyring) tend(partners []netip.Addr, now time.Time) (wanted []netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.peers {
		k.tendSealing(p, now)
		k.tendOpening(p, now)
	}
	for _, a := range partners {
		if p := k.peers[a]; p == nil || p.sealing == nil || p.due {
			wanted = append(wanted, a)
		}
	}
	return wanted
}

func (k *keyring) tendSealing(p *peerKeys, now time.Time) {
	if p.sealing == nil {
		return
	}
	age, bytes := now.Sub(p.since), p.sealing.Bytes()
	if soon := now.Add(unknownKeyFor); p.unknown && soon.Before(p.end) {
		p.end = soon
	}
	if !now.Before(p.end) || bytes >= seal.MaxBytes {
		k.tables.SealWith(p.vtep, nil)
		p.sealing = nil
		return
	}
	busy := bytes != p.bytes
	p.bytes = bytes
	p.due = p.due || busy && age >= renewAfter || bytes >= seal.RenewBytes || age >= keyLife-keySpare ||
		p.replayed && age >= renewReplayedAfter
}

func (k *keyring) tendOpening(p *peerKeys, now time.Time) {
	newest := p.newestUsed()
	kept := p.opening[:0]
	for i, o := range p.opening {
		if i < newest && o.outdated.IsZero() {
			o.outdated = now
		}
		if !o.outdated.IsZero() && now.Sub(o.outdated) >= oldKeyFor || now.Sub(o.since) >= keyLife+oldKeyFor {
			k.tables.CloseKeys(o.Index())
			continue
		}
		kept = append(kept, o)
	}
	clear(p.opening[len(kept):])
	p.opening = kept
}

// followKeys is the goroutine that tends the keys, and says which are wanted.
func (v *VTEP) followKeys(ctx context.Context) {
	var generation sync.WaitGroup
	defer generation.Wait()
	watchGeneration := sync.OnceFunc(func() { generation.Go(func() { v.keys.watchGeneration(ctx) }) })
	var clock revert.Clock
	for {
		now := time.Now()
		if jump := clock.Check(now); jump != "" {
			v.keys.reset(jump)
		}
		partners := v.sealedPartners()
		if wanted := v.keys.tend(partners, now); len(wanted) > 0 {
			if f := v.keys.wanted.Load(); f != nil {
				(*f)(wanted)
			}
		}
		var tick <-chan time.Time // nil: there are no sealed networks, and nothing to do
		if len(partners) > 0 || v.keys.any() {
			tick = time.After(keysEvery - now.Sub(now.Truncate(keysEvery)))
			watchGeneration()
		} else {
			clock = revert.Clock{}
		}
		select {
		case <-ctx.Done():
			return
		case <-v.keys.news:
		case <-tick:
		}
	}
}

func (k *keyring) any() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.peers {
		if p.sealing != nil || len(p.opening) > 0 {
			return true
		}
	}
	return false
}

// sealedPartners returns the peers of all sealed networks.
func (v *VTEP) sealedPartners() []netip.Addr {
	v.mu.RLock()
	defer v.mu.RUnlock()
	var all []netip.Addr
	for _, n := range v.networks {
		if n.cfg.Sealed {
			all = append(all, n.peers...)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// KeyStatus says how it stands with the keys that this host shares with a VTEP.
type KeyStatus struct {
	Peer   netip.Addr
	Sealed time.Time // since when frames for it are sealed with the present key; zero: there is none, and they are dropped
	Bytes  uint64    // sealed with it
	Opens  int       // under how many of its keys datagrams are taken
}

// Keys returns the state of the keys for all VTEPs that take part in a sealed network, sorted by address.
func (v *VTEP) Keys() []KeyStatus {
	partners := v.sealedPartners()
	v.keys.mu.Lock()
	defer v.keys.mu.Unlock()
	out := make([]KeyStatus, 0, len(partners))
	for _, a := range partners {
		s := KeyStatus{Peer: a}
		if p := v.keys.peers[a]; p != nil {
			s.Opens = len(p.opening)
			if p.sealing != nil {
				s.Sealed, s.Bytes = p.since, p.sealing.Bytes()
			}
		}
		out = append(out, s)
	}
	return out
}
