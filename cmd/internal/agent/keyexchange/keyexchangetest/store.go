package keyexchangetest

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep"
)

// Store is the key store of a fake VTEP. The zero Store is empty.
type Store struct {
	mu       sync.Mutex
	opens    map[netip.Addr][]seal.Key
	seals    map[netip.Addr]seal.Key
	want     func([]netip.Addr)
	partners map[netip.Addr]bool
}

func (k *Store) OpenWith(peer netip.Addr, key seal.Key) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.opens == nil {
		k.opens = map[netip.Addr][]seal.Key{}
	}
	k.opens[peer] = append(k.opens[peer], key)
	return nil
}

func (k *Store) SealWith(peer netip.Addr, key seal.Key) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.seals == nil {
		k.seals = map[netip.Addr]seal.Key{}
	}
	k.seals[peer] = key
	return nil
}

func (k *Store) ForgetKeys(peer netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.opens, peer)
	delete(k.seals, peer)
}

func (k *Store) MoveKeys(from, to netip.Addr) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.opens, to)
	delete(k.seals, to)
	if keys, has := k.opens[from]; has {
		k.opens[to] = keys
	}
	if key, has := k.seals[from]; has {
		k.seals[to] = key
	}
	delete(k.opens, from)
	delete(k.seals, from)
	return nil
}

func (k *Store) OnKeysWanted(f func([]netip.Addr)) { k.want = f }

func (k *Store) Keys() (out []vtep.KeyStatus) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for a := range k.partners {
		s := vtep.KeyStatus{Peer: a, Opens: len(k.opens[a])}
		if _, sealed := k.seals[a]; sealed {
			s.Sealed = time.Now()
		}
		out = append(out, s)
	}
	return out
}

// Need makes the VTEP request keys for peers.
func (k *Store) Need(peers ...netip.Addr) {
	k.mu.Lock()
	k.partners = map[netip.Addr]bool{}
	for _, a := range peers {
		k.partners[a] = true
	}
	k.mu.Unlock()
	k.want(peers)
}

// SealedFor returns the key with which this host encrypts for a peer; 0 = none.
func (k *Store) SealedFor(peer netip.Addr) uint32 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.seals[peer].Index
}

// OpenedFor returns how many keys of a peer this host accepts.
func (k *Store) OpenedFor(peer netip.Addr) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.opens[peer])
}

// Opens reports whether this host accepts the key of a peer that has this index.
func (k *Store) Opens(peer netip.Addr, index uint32) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.ContainsFunc(k.opens[peer], func(key seal.Key) bool { return key.Index == index })
}
