package state

import (
	"cmp"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Bounds of the ring.
const (
	maxBatches = 4096
	maxDeltas  = 65536 // across all batches; a single larger batch is kept until the next one arrives
)

// ring holds the latest consecutive batches.
type ring struct {
	batches []*statev1.Batch // the oldest first
	sums    []uint64         // the sum of the state after each batch; see Position
	deltas  int              // total across batches
}

func (r *ring) add(b *statev1.Batch, sum uint64) {
	r.batches = append(r.batches, b)
	r.sums = append(r.sums, sum)
	r.deltas += len(b.Deltas)
	for len(r.batches) > maxBatches || len(r.batches) > 1 && r.deltas > maxDeltas {
		r.deltas -= len(r.batches[0].Deltas)
		r.batches[0] = nil
		r.batches = r.batches[1:]
		r.sums = r.sums[1:]
	}
}

// since returns the batches after index, if the ring has them all.
func (r *ring) since(index uint64) ([]*statev1.Batch, bool) {
	byPrevious := func(b *statev1.Batch, index uint64) int { return cmp.Compare(b.Previous, index) }
	i, found := slices.BinarySearchFunc(r.batches, index, byPrevious)
	if !found {
		return nil, false // too old, or from another history
	}
	return slices.Clone(r.batches[i:]), true
}

// Since returns the batches after index, oldest first, and none if index is current. They are shared and must not be
// modified. false means that they were evicted or that no batch has that index. The replica then needs a
// PublicSnapshot.
func (s *Store) Since(index uint64) ([]*statev1.Batch, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if index == s.c.index {
		return nil, true
	}
	return s.ring.since(index)
}

// Forked reports whether a replica at this position has changes that are not in the store's history. That happens after the
// managers' disks went back, also once their index has passed the replica's again. A sum of 0 is unknown.
//
// A position before the oldest batch is not reported. It may just be old, or precede a restored backup.
func (s *Store) Forked(index, sum uint64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if index > s.c.index {
		return true
	}
	if index == s.c.index {
		return sum != 0 && sum != s.c.totalSum()
	}
	byIndex := func(b *statev1.Batch, index uint64) int { return cmp.Compare(b.Index, index) }
	i, found := slices.BinarySearchFunc(s.ring.batches, index, byIndex)
	if !found {
		return i > 0
	}
	return sum != 0 && sum != s.ring.sums[i]
}
