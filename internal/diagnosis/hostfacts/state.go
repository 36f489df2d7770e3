package hostfacts

import (
	"io/fs"
	"slices"
)

// The checks, in the order in which they are reported.
const (
	AddressShared     = "address_shared"
	Checksum          = "checksum"
	ConntrackDropped  = "conntrack_dropped"
	ConntrackEvicted  = "conntrack_evicted"
	ConntrackCollided = "conntrack_collided"
	NeighborsDropped  = "neighbors_dropped"
	ConntrackFull     = "conntrack_full"
	NeighborsFull     = "neighbors_full"
)

// Checks returns the names of all checks, causes first.
func Checks() []string {
	return []string{
		AddressShared, Checksum, ConntrackDropped, ConntrackEvicted, ConntrackCollided, NeighborsDropped, ConntrackFull, NeighborsFull,
	}
}

// A table is reported from nearlyFull percent on. From full percent on, it loses packets.
const nearlyFull, full = 80, 99

// State is one reading of the tables. Counters that a kernel lacks are zero.
type State struct {
	Tracking  Tracking
	Neighbors []Neighbors
	Corrupted uint64 // UDP datagrams with a wrong checksum

	// The caller adds these.
	Lost       map[string]uint64 `json:",omitempty"` // the recent increase of Losses
	Duplicates []Duplicate       `json:",omitempty"`
}

// Read reads the counters. It leaves out Tracking.Predictable.
func Read() State {
	s := State{Tracking: ReadTracking(), Corrupted: corruptedDatagrams()}
	s.Neighbors, _ = ReadNeighbors()
	return s
}

// Losses returns the counters of lost packets since the boot, by check.
func (s *State) Losses() map[string]uint64 {
	t := &s.Tracking
	out := map[string]uint64{ConntrackDropped: t.Dropped, ConntrackEvicted: t.Evicted, ConntrackCollided: t.Collided, Checksum: s.Corrupted}
	for _, n := range s.Neighbors {
		out[NeighborsDropped] += n.Overflows
	}
	return out
}

// Since returns the counters of Losses that have risen since an earlier reading, and by how much.
func (s *State) Since(before *State) map[string]uint64 {
	out, old := map[string]uint64{}, before.Losses()
	for check, n := range s.Losses() {
		if n > old[check] {
			out[check] = n - old[check]
		}
	}
	return out
}

// Problems returns the findings in the order of Checks. root has the host's configuration files.
func (s *State) Problems(root fs.FS) []Finding {
	all, order := slices.Concat(s.duplicate(), s.checksum(), s.conntrack(root), s.neighbors(root)), Checks()
	slices.SortStableFunc(all, func(a, b Finding) int { return slices.Index(order, a.Check) - slices.Index(order, b.Check) })
	return all
}
