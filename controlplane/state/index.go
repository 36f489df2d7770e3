package state

import "slices"

// index looks up endpoints by a per-network key, such as a name or an address. It is a linear-probing hash table that
// stores pointers and hashes, and reads the key from the endpoint. It takes 16 to 32 bytes per endpoint, half of what a map
// takes.
//
// The slot order is never exposed, so each process can use its own hash seed. This prevents hash flooding with chosen
// names or addresses.
type index struct {
	slots []*endpoint // length is a power of two; at least a quarter are empty
	// hashes has the hash of each slot's key. Reading an endpoint is a cache miss, so probes and resizes read these instead.
	hashes []uint32
	used   int
	hash   func(*endpoint) uint64
	same   func(a, b *endpoint) bool // whether they have the same key
}

const minSlots = 16

// place returns the slot that holds e's key, or the empty slot for it, and the hash of that key.
func (x *index) place(e *endpoint) (slot int, hash uint32) {
	mask, hash := len(x.slots)-1, uint32(x.hash(e))
	for i := int(hash) & mask; ; i = (i + 1) & mask {
		if x.slots[i] == nil || x.hashes[i] == hash && x.same(x.slots[i], e) {
			return i, hash
		}
	}
}

// find returns the endpoint with e's key, or nil.
func (x *index) find(e *endpoint) *endpoint {
	if x.used == 0 {
		return nil
	}
	i, _ := x.place(e)
	return x.slots[i]
}

// put inserts e or replaces the endpoint with the same key.
func (x *index) put(e *endpoint) {
	if (x.used+1)*4 > len(x.slots)*3 {
		x.resize(max(minSlots, 2*len(x.slots)))
	}
	i, hash := x.place(e)
	if x.slots[i] == nil {
		x.used++
	}
	x.slots[i], x.hashes[i] = e, hash
}

// clone returns an independent index of the same endpoints.
func (x *index) clone() *index {
	out := *x
	out.slots, out.hashes = slices.Clone(x.slots), slices.Clone(x.hashes)
	return &out
}

// remove deletes the endpoint with e's key.
func (x *index) remove(e *endpoint) {
	if x.find(e) == nil {
		return
	}
	mask := len(x.slots) - 1
	hole, _ := x.place(e)
	// Shift displaced entries back, so that no probe stops early at the hole.
	for i := (hole + 1) & mask; x.slots[i] != nil; i = (i + 1) & mask {
		home := int(x.hashes[i]) & mask
		if (i-home)&mask >= (i-hole)&mask {
			x.slots[hole], x.hashes[hole] = x.slots[i], x.hashes[i]
			hole = i
		}
	}
	x.slots[hole] = nil
	x.used--
	if len(x.slots) > minSlots && x.used*8 < len(x.slots) {
		x.resize(len(x.slots) / 2)
	}
}

func (x *index) resize(n int) {
	old, hashes := x.slots, x.hashes
	x.slots, x.hashes = make([]*endpoint, n), make([]uint32, n)
	for from, e := range old {
		if e == nil {
			continue
		}
		i := int(hashes[from]) & (n - 1)
		for x.slots[i] != nil { // the keys differ, so there is no need to read them
			i = (i + 1) & (n - 1)
		}
		x.slots[i], x.hashes[i] = e, hashes[from]
	}
}
