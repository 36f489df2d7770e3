package fdb

import (
	"iter"
	"math"
	"sync/atomic"

	"github.com/overlayd/overlayd/dataplane/addr"
)

// VTEPID is the index of a remote VTEP in the daemon's VTEP list. It is stable until the daemon exits.
type VTEPID uint32

// Local marks a MAC on this host's bridge. It is not a valid index.
const Local VTEPID = ^VTEPID(0)

// Outcome is the result of Learn.
type Outcome uint8

const (
	Refreshed Outcome = iota // already known at this VTEP; the timestamp is current
	Added                    // new entry
	Moved                    // previously learned at another VTEP
	Pinned                   // a static entry points to another VTEP; nothing changed
	Full                     // the limit of learned entries is reached; nothing changed
)

func (o Outcome) String() string {
	switch o {
	case Refreshed:
		return "refreshed"
	case Added:
		return "added"
	case Moved:
		return "moved"
	case Pinned:
		return "pinned"
	case Full:
		return "full"
	default:
		return "invalid"
	}
}

// Entry is one row of a Table.
type Entry struct {
	MAC      addr.MAC
	VTEP     VTEPID
	Static   bool
	LastSeen uint32 // seconds, as passed to Learn; 0 for a static entry
}

// Table is the forwarding database of one network. It maps MACs to VTEPs. Static entries come from the operator or the
// control plane. Learned entries come from received frames and expire. All methods are safe for concurrent use. Lookup
// is lock-free, and so is Learn when it only refreshes an entry.
type Table struct {
	store   store[uint64] // MAC -> VTEPID<<32 | stamp
	seeds   seeds
	max     int64
	learned atomic.Int64 // learned entries; written under the store's mutex

	// Changed is like ChangedMAC, without the MAC.
	//
	// Deprecated: use ChangedMAC.
	Changed func()
	// ChangedMAC, if not nil, is called once after each call that adds, moves, pins, deletes or expires entries. The zero
	// MAC means that several entries may have been removed. A refresh or a redundant SetStatic does not trigger it. It runs
	// after the change is visible, without the table's lock. It may run concurrently and on the packet path, so it must not
	// block or modify the table. Set it before using the table.
	ChangedMAC func(addr.MAC)
	// QuietMoves skips both callbacks when Learn returns Moved, so the caller of Learn must handle the move. Set it
	// before using the table.
	QuietMoves bool
}

// A stamp is the low half of a live value. It is either pinned, or firstStamp plus the last-seen time in seconds. Lower
// stamps are the store's empty and dead. A refresh therefore always raises the value, as the store requires.
const (
	pinned     = 2
	firstStamp = 3
)

func staticValue(v VTEPID) uint64 { return uint64(v)<<32 | pinned }

func learnedValue(v VTEPID, now uint32) uint64 {
	return uint64(v)<<32 | uint64(min(now, math.MaxUint32-firstStamp)+firstStamp)
}

func isStatic(v uint64) bool   { return uint32(v) == pinned }
func vtepOf(v uint64) VTEPID   { return VTEPID(v >> 32) }
func lastSeen(v uint64) uint32 { return uint32(v) - firstStamp }

// NewTable returns an empty table that learns at most maxLearned entries, so that MAC flooding cannot exhaust memory. A
// limit of 0 or less disables learning. Static entries are unlimited. The table starts at 2 KB and grows by at most 29
// bytes per entry.
func NewTable(maxLearned int) *Table {
	t := &Table{seeds: newSeeds(), max: int64(maxLearned)}
	t.store.hash = t.seeds.hash64
	return t
}

// Lookup returns the VTEP for mac. It takes no lock and does not allocate.
func (t *Table) Lookup(mac addr.MAC) (VTEPID, bool) {
	k := mac.Uint64()
	if v := t.store.get(t.seeds.hash64(k), k); v > dead {
		return vtepOf(v), true
	}
	return 0, false
}

// LookupStatic is like Lookup, but ignores learned entries, which a sender can spoof.
func (t *Table) LookupStatic(mac addr.MAC) (VTEPID, bool) {
	k := mac.Uint64()
	if v := t.store.get(t.seeds.hash64(k), k); isStatic(v) {
		return vtepOf(v), true
	}
	return 0, false
}

// Learn records that a frame from mac arrived from vtep. now is in seconds since any fixed epoch. mac must be a valid
// unicast address. A refresh takes no lock, does not allocate, and writes at most once per second. The outcomes Full
// and Pinned are as cheap and write nothing.
func (t *Table) Learn(mac addr.MAC, vtep VTEPID, now uint32) Outcome {
	k := mac.Uint64()
	h := t.seeds.hash64(k)
	p := t.store.shard(h)
	want := learnedValue(vtep, now)
	for {
		a := p.Load()
		s := a.find(h, k)
		v := empty
		if s != nil {
			v = s.value.Load()
		}
		switch {
		case v <= dead:
			if t.learned.Load() >= t.max {
				return Full
			}
			return t.learnSlow(h, k, want)
		case isStatic(v) && vtepOf(v) != vtep:
			return Pinned
		case vtepOf(v) != vtep:
			return t.learnSlow(h, k, want)
		case isStatic(v) || v >= want:
			return Refreshed
		case s.value.CompareAndSwap(v, want) && p.Load() == a:
			return Refreshed
		}
		// Another goroutine changed the entry or replaced the array: retry.
	}
}

// Refresh updates the last-seen time of mac if its entry points to vtep, and reports whether it does. It never adds or
// moves an entry, so a late call cannot undo newer learning. It takes no lock.
func (t *Table) Refresh(mac addr.MAC, vtep VTEPID, now uint32) bool {
	k := mac.Uint64()
	h := t.seeds.hash64(k)
	p := t.store.shard(h)
	want := learnedValue(vtep, now)
	for {
		a := p.Load()
		s := a.find(h, k)
		if s == nil {
			return false
		}
		switch v := s.value.Load(); {
		case v <= dead || vtepOf(v) != vtep:
			return false
		case isStatic(v) || v >= want:
			return true
		case s.value.CompareAndSwap(v, want) && p.Load() == a:
			return true
		}
	}
}

// learnSlow handles the cases of Learn that need the mutex.
func (t *Table) learnSlow(h, k, want uint64) Outcome {
	o := t.learnLocked(h, k, want)
	if o == Added || o == Moved && !t.QuietMoves {
		t.changed(addr.MACFromUint64(k))
	}
	return o
}

func (t *Table) changed(mac addr.MAC) {
	if t.ChangedMAC != nil {
		t.ChangedMAC(mac)
	}
	if t.Changed != nil {
		t.Changed()
	}
}

// learnLocked takes the mutex, looks the entry up again and updates it.
func (t *Table) learnLocked(h, k, want uint64) Outcome {
	t.store.mu.Lock()
	defer t.store.mu.Unlock()
	s := t.store.shard(h).Load().find(h, k)
	v := empty
	if s != nil {
		v = s.value.Load()
	}
	switch {
	case v > dead && vtepOf(v) == vtepOf(want):
		// Another goroutine just added the entry. A failed swap means that it was also refreshed.
		if !isStatic(v) && v < want {
			s.value.CompareAndSwap(v, want)
		}
		return Refreshed
	case v > dead && isStatic(v):
		return Pinned
	case v > dead:
		t.store.put(h, k, want)
		return Moved
	case t.learned.Load() >= t.max:
		return Full
	}
	t.store.put(h, k, want)
	t.learned.Add(1)
	return Added
}

// SetStatic replaces any entry for mac with a static one, which learning cannot override and which does not expire.
func (t *Table) SetStatic(mac addr.MAC, vtep VTEPID) {
	if t.pin(mac.Uint64(), staticValue(vtep)) {
		t.changed(mac)
	}
}

// pin stores a static value for k and reports whether the value changed.
func (t *Table) pin(k, want uint64) bool {
	h := t.seeds.hash64(k)
	t.store.mu.Lock()
	defer t.store.mu.Unlock()
	v := t.store.get(h, k)
	if v == want {
		return false
	}
	if v > dead && !isStatic(v) {
		t.learned.Add(-1)
	}
	t.store.put(h, k, want)
	return true
}

// Delete removes the entry of mac, static or learned, and reports whether there was one.
func (t *Table) Delete(mac addr.MAC) bool {
	was := t.remove(mac.Uint64())
	if was {
		t.changed(mac)
	}
	return was
}

// remove deletes k's entry and reports whether it existed.
func (t *Table) remove(k uint64) bool {
	t.store.mu.Lock()
	defer t.store.mu.Unlock()
	v := t.store.remove(t.seeds.hash64(k), k)
	if v == empty {
		return false
	}
	if !isStatic(v) {
		t.learned.Add(-1)
	}
	return true
}

// DeleteVTEP removes all learned entries behind vtep and returns how many there were. Static ones stay.
func (t *Table) DeleteVTEP(vtep VTEPID) int {
	return t.sweep(func(v uint64) bool { return vtepOf(v) == vtep && !isStatic(v) })
}

// Expire removes the learned entries that were last seen more than maxAge seconds before now, and returns how
// many there were.
func (t *Table) Expire(now, maxAge uint32) int {
	return t.sweep(func(v uint64) bool {
		return !isStatic(v) && now > lastSeen(v) && now-lastSeen(v) > maxAge
	})
}

// sweep removes the entries whose value matches and returns their number. match must reject static entries.
func (t *Table) sweep(match func(v uint64) bool) int {
	n := t.store.sweep(match, func(n int) { t.learned.Add(int64(-n)) })
	if n > 0 {
		t.changed(addr.MAC{})
	}
	return n
}

// Len returns the number of entries, static ones included.
func (t *Table) Len() int { return int(t.store.live.Load()) }

// All yields the entries in no particular order. It may or may not see concurrent changes. Each entry was valid at some
// point during the iteration, and no MAC appears twice.
func (t *Table) All() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		t.store.all(func(k, v uint64) bool {
			e := Entry{MAC: addr.MACFromUint64(k), VTEP: vtepOf(v), Static: isStatic(v)}
			if !e.Static {
				e.LastSeen = lastSeen(v)
			}
			return yield(e)
		})
	}
}
