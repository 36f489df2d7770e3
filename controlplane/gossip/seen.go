package gossip

import (
	"hash/maphash"
	"sync"
)

// remembered is the size of the duplicate filter: about 30 s of messages at a rate that gossip can sustain.
const remembered = 8192

// seen filters duplicate messages by hash. The seed is secret, so an attacker cannot craft collisions.
type seen struct {
	seed maphash.Seed

	mu    sync.Mutex
	known map[uint64]struct{}
	ring  [remembered]uint64
	next  int
}

func newSeen() *seen {
	return &seen{seed: maphash.MakeSeed(), known: map[uint64]struct{}{}}
}

// add records a message and reports whether it is new.
func (s *seen) add(message []byte) bool {
	h := maphash.Bytes(s.seed, message)
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.known[h]; ok {
		return false
	}
	if len(s.known) == remembered {
		delete(s.known, s.ring[s.next])
	}
	s.known[h] = struct{}{}
	s.ring[s.next] = h
	s.next = (s.next + 1) % remembered
	return true
}
