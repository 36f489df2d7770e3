package fdb

import (
	"math/bits"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// Reserved values. All other values are live, and the owning table defines their meaning.
const (
	empty uint64 = 0 // no key was ever put here; the end of a probe
	dead  uint64 = 1 // the key was removed
)

const (
	shardBits = 8
	shards    = 1 << shardBits
	minSlots  = 8
)

// slot is one array element. Its key is written once, while the value is still empty. A reader that has loaded a
// non-empty value can read the key without synchronisation.
type slot[K comparable] struct {
	value atomic.Uint64
	key   K
}

// array is an open-addressing table with linear probing. At least a quarter of its slots is empty, so that
// every probe ends.
type array[K comparable] struct {
	slots []slot[K]

	// For writers only, under the store's mutex.
	used int // slots that have a key
	live int // used slots that are not dead
}

// store maps keys to 64-bit values. The package comment describes the design.
//
// A caller may raise a live value by compare-and-swap without the mutex, but never lower it. It must retry if the
// shard's array has been replaced afterwards. These rules keep rebuild from losing an update.
type store[K comparable] struct {
	arrays [shards]atomic.Pointer[array[K]] // nil = no entry
	hash   func(K) uint64                   // used by rebuild; hot paths pass a precomputed hash
	live   atomic.Int64                     // entries in the whole store
	mu     sync.Mutex                       // held by writers
}

// seeds key the hash.
type seeds struct{ a, b uint64 }

func newSeeds() seeds { return seeds{rand.Uint64(), rand.Uint64()} }

// hash64 and hash128 mix every key bit into every hash bit. The top bits select the shard and the low 32 bits the slot.
func (s seeds) hash64(k uint64) uint64 { return mix(mix(k^s.a, s.b|1), 0x9e3779b97f4a7c15) }

func (s seeds) hash128(k [2]uint64) uint64 {
	return mix(mix(k[0]^s.a, s.b|1)^k[1], s.a|1)
}

func mix(x, y uint64) uint64 {
	hi, lo := bits.Mul64(x, y)
	return hi ^ lo
}

// shard returns the pointer to the array for hash h.
func (s *store[K]) shard(h uint64) *atomic.Pointer[array[K]] {
	return &s.arrays[h>>(64-shardBits)]
}

// start returns the first index to probe for hash h. It scales the low 32 bits to the array size, so the size need not
// be a power of two.
func (a *array[K]) start(h uint64) int {
	return int(uint64(uint32(h)) * uint64(len(a.slots)) >> 32)
}

// find returns k's slot, live or dead, or nil if there is none. The array may be nil.
func (a *array[K]) find(h uint64, k K) *slot[K] {
	if a == nil {
		return nil
	}
	slots := a.slots
	for i := a.start(h); ; {
		s := &slots[i]
		if s.value.Load() == empty {
			return nil
		}
		if s.key == k {
			return s
		}
		i++
		if i == len(slots) {
			i = 0
		}
	}
}

// get returns the value of k, or empty or dead if there is none.
func (s *store[K]) get(h uint64, k K) uint64 {
	if p := s.shard(h).Load().find(h, k); p != nil {
		return p.value.Load()
	}
	return empty
}

// put stores the live value v for k, which may be present, dead or absent. The caller holds the mutex.
func (s *store[K]) put(h uint64, k K, v uint64) {
	p := s.shard(h)
	a := p.Load()
	if found := a.find(h, k); found != nil {
		if found.value.Load() == dead {
			a.live++
			s.live.Add(1)
		}
		found.value.Store(v)
		return
	}
	if a == nil || (a.used+1)*4 > len(a.slots)*3 {
		a = s.rebuild(p)
	}
	a.insert(h, k, v)
	s.live.Add(1)
}

// insert adds a key that has no slot yet. The array must have room.
func (a *array[K]) insert(h uint64, k K, v uint64) *slot[K] {
	i := a.start(h)
	for a.slots[i].value.Load() != empty {
		i++
		if i == len(a.slots) {
			i = 0
		}
	}
	a.slots[i].key = k
	a.slots[i].value.Store(v) // publishes the key
	a.used++
	a.live++
	return &a.slots[i]
}

// remove marks the entry of k as dead and returns the value that it had, or empty if there was none. The
// mutex is held.
func (s *store[K]) remove(h uint64, k K) uint64 {
	p := s.shard(h)
	a := p.Load()
	found := a.find(h, k)
	if found == nil {
		return empty
	}
	v := found.value.Swap(dead)
	if v == dead {
		return empty
	}
	a.live--
	s.live.Add(-1)
	s.shrink(p)
	return v
}

// sweep removes the entries whose value matches and returns their number. It locks the mutex once per shard, so other
// writers wait only microseconds. It calls drop under the mutex with the number removed from each shard.
func (s *store[K]) sweep(match func(v uint64) bool, drop func(n int)) int {
	total := 0
	for i := range s.arrays {
		p := &s.arrays[i]
		if p.Load() == nil {
			continue
		}
		s.mu.Lock()
		if a := p.Load(); a != nil {
			n := 0
			for j := range a.slots {
				value := &a.slots[j].value
				// Check again if the value is refreshed concurrently.
				for v := value.Load(); v > dead && match(v); v = value.Load() {
					if value.CompareAndSwap(v, dead) {
						n++
						break
					}
				}
			}
			a.live -= n
			s.live.Add(int64(-n))
			drop(n)
			total += n
			s.shrink(p)
		}
		s.mu.Unlock()
	}
	return total
}

// shrink frees memory when an array is mostly unused. The caller holds the mutex.
func (s *store[K]) shrink(p *atomic.Pointer[array[K]]) {
	a := p.Load()
	switch {
	case a.live == 0:
		p.Store(nil)
	case len(a.slots) > 4*slotsFor(a.live):
		s.rebuild(p)
	}
}

// slotsFor sizes a new array for the live entries plus at least one. An array starts 5/9 full and is replaced at 3/4,
// so a million 16-byte entries use 21 to 29 MB.
func slotsFor(live int) int { return max(minSlots, live*9/5+4) }

// rebuild replaces an array by one without dead slots and with room for more, and returns it. The mutex is
// held.
func (s *store[K]) rebuild(p *atomic.Pointer[array[K]]) *array[K] {
	old := p.Load()
	if old == nil {
		a := &array[K]{slots: make([]slot[K], minSlots)}
		p.Store(a)
		return a
	}
	a := &array[K]{slots: make([]slot[K], slotsFor(old.live))}
	for i := range old.slots {
		if v := old.slots[i].value.Load(); v > dead {
			a.insert(s.hash(old.slots[i].key), old.slots[i].key, v)
		}
	}
	p.Store(a)

	// Carry over values that were raised in the old array during the copy. Until then, readers may briefly see the
	// smaller value. A goroutine that raises a value after this pass sees the new array and retries.
	for i := range old.slots {
		v := old.slots[i].value.Load()
		if v <= dead {
			continue
		}
		value := &a.find(s.hash(old.slots[i].key), old.slots[i].key).value
		for have := value.Load(); have < v; have = value.Load() {
			if value.CompareAndSwap(have, v) {
				break
			}
		}
	}
	return a
}

// all calls yield for each live entry until it returns false. It may or may not see concurrent changes. No entry
// appears twice.
func (s *store[K]) all(yield func(k K, v uint64) bool) {
	for i := range s.arrays {
		a := s.arrays[i].Load()
		if a == nil {
			continue
		}
		for j := range a.slots {
			if v := a.slots[j].value.Load(); v > dead && !yield(a.slots[j].key, v) {
				return
			}
		}
	}
}
