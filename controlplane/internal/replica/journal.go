package replica

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

const (
	// JournalPath answers a GET with a JSON list of the signed batches after the index in the parameter since.
	JournalPath = "/overlayd/journal"
	// journalPage is the maximum number of batches in one response.
	journalPage = 256
	// maxJournal is how many batches a journal keeps.
	maxJournal = 4096
	// maxJournalMessage exceeds the size of any gossip packet. It limits a journal to 6 MB.
	maxJournalMessage = 1500
)

// Journal keeps the latest signed batches received by gossip, so that this node can serve them to others.
type Journal struct {
	mu      sync.Mutex
	entries []journalEntry // sorted by previous
}

type journalEntry struct {
	previous, index uint64
	message         []byte // a SignedBatch in wire form
}

func (j *Journal) find(previous uint64) (int, bool) {
	return slices.BinarySearchFunc(j.entries, previous, func(e journalEntry, previous uint64) int {
		return cmp.Compare(e.previous, previous)
	})
}

// Add keeps a verified message. It reports false if the journal has the batch already, or no room for it.
func (j *Journal) Add(previous, index uint64, message []byte) bool {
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

// since returns up to limit messages that continue a replica at index without a gap.
func (j *Journal) since(index uint64, limit int) [][]byte {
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

// Clear drops all batches.
func (j *Journal) Clear() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.entries = nil
}

// ServeHTTP serves JournalPath.
func (j *Journal) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	since, err := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64)
	if err != nil {
		http.Error(w, "since: give the index of your replica", http.StatusBadRequest)
		return
	}
	peer.WriteJSON(w, j.since(since, journalPage))
}
