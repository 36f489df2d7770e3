package state

import (
	"cmp"
	"slices"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// Bounds of the ring.
const (
	maxBatches = 4096
	maxDeltas  = 65536 // in all batches together; a batch that has more alone is kept until the next one comes
)

// ring holds the newest batches, each of which continues the one before it.
type ring struct {
	batches []*statev1.Batch // the oldest first
	deltas  int              // in all
}

func (r *ring) add(b *statev1.Batch) {
	r.batches, r.deltas = append(r.batches, b), r.deltas+len(b.Deltas)
	for len(r.batches) > maxBatches || len(r.batches) > 1 && r.deltas > maxDeltas {
		r.deltas -= len(r.batches[0].Deltas)
		r.batches[0] = nil
		r.batches = r.batches[1:]
	}
}

// since returns the batches that lead on from index, if the ring has them all.
func (r *ring) since(index uint64) ([]*statev1.Batch, bool) {
	i, found := slices.BinarySearchFunc(r.batches, index, func(b *statev1.Batch, index uint64) int { return cmp.Compare(b.Previous, index) })
	if !found {
		return nil, false // too old, or none of ours
	}
	return slices.Clone(r.batches[i:]), true
}

// Since returns the batches after index, the oldest first; none if index is the newest. They are shared and must not
// be modified. false means that they are no longer available, or that nothing changed at index. A copy at index then
// needs a PublicSnapshot.
func (s *Store) Since(index uint64) ([]*statev1.Batch, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if index == s.c.index {
		return nil, true
	}
	return s.ring.since(index)
}
