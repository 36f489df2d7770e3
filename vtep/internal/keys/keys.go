package keys

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/internal/revert"
)

const (
	checkEvery = time.Second
	// restPerWork is the pause after a check that wants keys, as a multiple of the time that it took.
	restPerWork = 10
	// renewAfter is the age from which a key is replaced if there is traffic.
	renewAfter = 120 * time.Second
	// keyLife is how long a key is used at most. A new one is requested keySpare earlier, even without traffic.
	keyLife  = time.Hour
	keySpare = 10 * time.Minute
	// oldKeyFor is how long an old key is accepted after the first datagram under a newer one.
	oldKeyFor = 30 * time.Second
	// unknownKeyFor is how long a key stays in use, without a replacement, after its receiver reports it as unknown. It
	// does not expire at once, because a datagram replayed to a third host causes the same report.
	unknownKeyFor = 2 * time.Second
	// MaxReceiving limits the receiving keys of one peer. New ones push out the oldest.
	MaxReceiving = 16
)

// ErrIndex means that another key has the index already.
var ErrIndex = errors.New("the key index is in use: choose another at random")

// Ring holds the keys that this host shares with its peers.
type Ring struct {
	tables *forward.Tables
	lanes  int // workers
	log    *slog.Logger
	wanted atomic.Pointer[func([]netip.Addr)]
	wake   loop.Signal
	frames atomic.Bool // some wait for a key; see FramesWait

	mu     sync.Mutex
	peers  map[netip.Addr]*peerKeys     // by the name of the VTEP
	loaded map[netip.Addr][]*openingKey // of the previous process, until Restore
	told   map[netip.Addr]bool          // partners that need no notice; see takeNotices
}

// peerKeys are the keys of one peer.
type peerKeys struct {
	vtep     fdb.VTEPID
	sealing  *seal.Sealing // the sending key, or nil
	since    time.Time     // when it was installed
	bytes    uint64        // bytes encrypted with it as of the last check
	due      bool          // a new key is needed
	replayed bool          // the receiver has reported replays
	unknown  bool          // the receiver does not know the key
	end      time.Time     // when the key expires
	last     [sha256.Size]byte
	opening  []*openingKey // the receiving keys, oldest first

	busy     bool      // the sending key was used between the last two checks
	unicast  uint64    // forward.VTEP.Unicast as of the last check
	demanded time.Time // when frames last needed a key; see inDemand
	noticed  time.Time // when a notice of the peer last discarded a key
}

type openingKey struct {
	*seal.Opening
	key      seal.Key
	since    time.Time
	outdated time.Time // when a newer key came into use; zero = not yet
}

// New returns a Ring that installs its keys in t, for that many workers.
func New(t *forward.Tables, workers int, log *slog.Logger) *Ring {
	return &Ring{
		tables: t, lanes: workers, log: log, wake: loop.NewSignal(),
		peers: map[netip.Addr]*peerKeys{}, loaded: map[netip.Addr][]*openingKey{}, told: map[netip.Addr]bool{},
	}
}

// OnWanted sets the function that Run calls with the peers that need a sending key.
func (r *Ring) OnWanted(f func(peers []netip.Addr)) { r.wanted.Store(&f) }

// Wake makes Run check the keys at once.
func (r *Ring) Wake() { r.wake.Notify() }

// of returns the keys of a peer. r.mu is held.
func (r *Ring) of(id fdb.VTEPID, peer netip.Addr) *peerKeys {
	p := r.peers[peer]
	if p == nil {
		p = &peerKeys{vtep: id}
		r.peers[peer] = p
	}
	return p
}

// Open adds a receiving key.
func (r *Ring) Open(id fdb.VTEPID, peer netip.Addr, key seal.Key, now time.Time) error {
	o, err := seal.NewOpening(key)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.of(id, peer)
	if !r.tables.OpenWith(id, o) {
		return ErrIndex
	}
	p.opening = append(p.opening, &openingKey{Opening: o, key: key, since: now})
	for len(p.opening) > MaxReceiving {
		at := 0
		if p.newestUsed() == 0 { // the sender still uses the oldest
			at = 1
		}
		r.tables.CloseKeys(p.opening[at].Index())
		p.opening = slices.Delete(p.opening, at, at+1)
	}
	return nil
}

// newestUsed returns the position of the newest receiving key that has been used, or -1.
func (p *peerKeys) newestUsed() int {
	for i, o := range slices.Backward(p.opening) {
		if o.Used() {
			return i
		}
	}
	return -1
}

// Seal replaces the sending key.
func (r *Ring) Seal(id fdb.VTEPID, peer netip.Addr, key seal.Key, now time.Time) error {
	s, err := seal.NewSealing(key, r.lanes)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.of(id, peer)
	sum := sha256.Sum256(key.Secret[:])
	if sum == p.last {
		return errors.New("this key was used before: negotiate a new one")
	}
	*p = peerKeys{
		vtep: id, sealing: s, since: now, end: now.Add(keyLife), last: sum, opening: p.opening, unicast: p.unicast, noticed: p.noticed,
	}
	r.tables.SealWith(id, s)
	return nil
}

// CanSeal reports whether there is a sending key for each of the peers that needs one. partners are those of all encrypted networks.
func (r *Ring) CanSeal(peers, partners []netip.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(peers, func(a netip.Addr) bool {
		p := r.peers[a]
		needed := !onDemand(partners) || p != nil && !p.demanded.IsZero()
		return needed && (p == nil || p.sealing == nil)
	})
}

// Forget removes all keys of a peer. A worker may use them until its batch ends.
func (r *Ring) Forget(peer netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.loaded, peer)
	delete(r.told, peer)
	if p := r.peers[peer]; p != nil {
		r.forget(p)
	}
}

// Move gives the keys of a peer to its new name, and removes those that the name had. The keys keep their nonces and replay windows.
func (r *Ring) Move(from netip.Addr, id fdb.VTEPID, to netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.loaded, from)
	delete(r.loaded, to)
	delete(r.told, from)
	delete(r.told, to)
	if former := r.peers[to]; former != nil {
		r.forget(former)
	}
	old := r.peers[from]
	if old == nil {
		return
	}
	moved := *old
	moved.vtep, moved.unicast = id, 0
	r.forget(old)
	r.peers[to] = &moved
	r.tables.SealWith(id, moved.sealing)
	for _, o := range moved.opening {
		r.tables.OpenWith(id, o.Opening) // forget has freed the index
	}
}

func (r *Ring) forget(p *peerKeys) {
	r.tables.SealWith(p.vtep, nil)
	indices := make([]uint32, 0, len(p.opening))
	for _, o := range p.opening {
		indices = append(indices, o.Index())
	}
	r.tables.CloseKeys(indices...)
	p.sealing, p.opening = nil, nil
}

// Unknown handles a receiver's report that it does not know a key. The receiver has restarted, or this host was
// reverted to a snapshot and repeats nonces.
func (r *Ring) Unknown(index uint32) {
	defer r.Wake()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.peers {
		if p.sealing != nil && p.sealing.Index() == index {
			p.due, p.unknown, p.demanded = true, true, time.Now()
		}
	}
}

// Run expires keys and requests new ones until ctx ends. partners returns the peers of all encrypted networks. keyless tells
// a peer that this host has none of its keys.
func (r *Ring) Run(ctx context.Context, partners func() []netip.Addr, keyless func(peer netip.Addr)) {
	var generation sync.WaitGroup
	defer generation.Wait()
	watchGeneration := sync.OnceFunc(func() { generation.Go(func() { r.watchGeneration(ctx) }) })
	var clock revert.Clock
	loop.Run(ctx, r.wake, func() time.Duration {
		now := time.Now()
		if jump := clock.Check(now); jump != "" {
			r.reset(jump)
		}
		partners := partners()
		for _, peer := range r.takeNotices(partners) {
			keyless(peer)
		}
		wanted, inUse := r.expire(partners, now)
		if f := r.wanted.Load(); f != nil && len(wanted) > 0 {
			(*f)(wanted)
		}
		if len(partners) == 0 && !inUse {
			clock = revert.Clock{}
			return loop.Idle
		}
		watchGeneration()
		if len(wanted) > 0 { // a stream of frames without a key must not keep this goroutine busy
			loop.Sleep(ctx, restPerWork*time.Since(now))
		}
		return loop.UntilWhole(time.Now(), checkEvery)
	})
}

// expire removes expired keys. It returns the partners that need a sending key, and whether any key is left.
func (r *Ring) expire(partners []netip.Addr, now time.Time) (wanted []netip.Addr, inUse bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.peers {
		r.expireSealing(p, now)
		r.expireOpening(p, now)
		inUse = inUse || p.sealing != nil || len(p.opening) > 0
	}
	framesWait := r.frames.Swap(false)
	for _, a := range partners {
		neverUsed := r.peers[a] == nil && !framesWait
		if onDemand(partners) && (neverUsed || !r.inDemand(a, now)) {
			continue
		}
		if p := r.peers[a]; p == nil || p.sealing == nil || p.due {
			wanted = append(wanted, a)
		}
	}
	return wanted, inUse
}

func (r *Ring) expireSealing(p *peerKeys, now time.Time) {
	if p.sealing == nil {
		return
	}
	age, bytes := now.Sub(p.since), p.sealing.Bytes()
	if soon := now.Add(unknownKeyFor); p.unknown && soon.Before(p.end) {
		p.end = soon
	}
	if !now.Before(p.end) || bytes >= seal.MaxBytes {
		r.tables.SealWith(p.vtep, nil)
		p.sealing = nil
		return
	}
	p.busy, p.bytes = bytes != p.bytes, bytes
	p.due = p.due || p.busy && age >= renewAfter || bytes >= seal.RenewBytes || age >= keyLife-keySpare ||
		p.replayed && age >= renewReplayedAfter
}

func (r *Ring) expireOpening(p *peerKeys, now time.Time) {
	for _, o := range p.opening[:max(0, p.newestUsed())] {
		if o.outdated.IsZero() {
			o.outdated = now
		}
	}
	p.opening = slices.DeleteFunc(p.opening, func(o *openingKey) bool {
		expired := !o.outdated.IsZero() && now.Sub(o.outdated) >= oldKeyFor || now.Sub(o.since) >= keyLife+oldKeyFor
		if expired {
			r.tables.CloseKeys(o.Index())
		}
		return expired
	})
}

// Status describes the keys that this host shares with a VTEP.
type Status struct {
	Peer   netip.Addr
	Sealed time.Time // when the sending key was installed; zero: there is none, and frames for the peer are dropped
	Bytes  uint64    // bytes encrypted with it
	Opens  int       // number of receiving keys
}

// Status returns the status of each of the peers.
func (r *Ring) Status(peers []netip.Addr) []Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]Status, 0, len(peers))
	for _, a := range peers {
		s := Status{Peer: a}
		if p := r.peers[a]; p != nil {
			s.Opens = len(p.opening)
			if p.sealing != nil {
				s.Sealed, s.Bytes = p.since, p.sealing.Bytes()
			}
		}
		out = append(out, s)
	}
	return out
}
