package controlplane

import (
	"cmp"
	"slices"
	"sync"
)

const (
	// maxJournal is how many batches a journal keeps.
	maxJournal = 4096
	// maxJournalMessage is more bytes than a gossip packet has. It limits a journal to 6 MB.
	maxJournalMessage = 1500
)

// journal keeps the newest batches that gossip brought, with their signatures, so that this node can pass them on.
type journal struct {
	mu      sync.Mutex
	entries []journalEntry // sorted by previous
}

type journalEntry struct {
	previous, index uint64
	message         []byte // a SignedBatch in wire form
}

func (j *journal) find(previous uint64) (int, bool) {
	return slices.BinarySearchFunc(j.entries, previous, func(e journalEntry, previous uint64) int {
		return cmp.Compare(e.previous, previous)
	})
}

// add keeps a verified message. It reports false if the journal has the batch already, or no room for it.
func (j *journal) add(previous, index uint64, message []byte) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	at, found := j.find(previous)
	if found || len(message) > maxJournalMessage || at == 0 && len(j.entries) == maxJournal {
		return false
	}
	j.entries = slices.Insert(j.entries, at, journalEntry{previous, index, message})
	if len(j.entries) > maxJournal {
		j.entries[0] = journalEntry{}
		j.entries = j.entries[1:]
	}
	return true
}

// since returns up to limit messages that continue a copy at index without a gap.
func (j *journal) since(index uint64, limit int) [][]byte {
	j.mu.Lock()
	defer j.mu.Unlock()
	var out [][]byte
	for len(out) < limit {
		at, found := j.find(index)
		if !found {
			break
		}
		out, index = append(out, j.entries[at].message), j.entries[at].index
	}
	return out
}

// forget drops all batches.
func (j *journal) forget() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = nil
}
