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
	deltas  int              // total across batches
}

func (r *ring) add(b *statev1.Batch) {
	r.batches, r.deltas = append(r.batches, b), r.deltas+len(b.Deltas)
	for len(r.batches) > maxBatches || len(r.batches) > 1 && r.deltas > maxDeltas {
		r.deltas -= len(r.batches[0].Deltas)
		r.batches[0] = nil
		r.batches = r.batches[1:]
	}
}

// since returns the batches after index, if the ring has them all.
func (r *ring) since(index uint64) ([]*statev1.Batch, bool) {
	i, found := slices.BinarySearchFunc(r.batches, index, func(b *statev1.Batch, index uint64) int { return cmp.Compare(b.Previous, index) })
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
