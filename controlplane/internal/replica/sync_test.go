package replica

import (
	"errors"
	"testing"
	"time"
)

type abandonedAt uint64

func (abandonedAt) ReplicaSaved(_, _ uint64) {}
func (a abandonedAt) AbandonedIndex() uint64 { return uint64(a) }

func TestNoJournalAfterARollback(t *testing.T) {
	r := New("")
	r.Forks = abandonedAt(80)
	s := &Syncer{replica: r, tables: r.Tables}
	if err := s.ReadJournal(t.Context(), nil); !errors.Is(err, errAfterRollback) {
		t.Errorf("ReadJournal returns %v", err)
	}
}

// TestAsksAreBounded exceeds the rate limit for packet-triggered sync requests.
func TestAsksAreBounded(t *testing.T) {
	var a limiter
	now := time.Now()
	count := func(times int) (n int) {
		for range 10 * times {
			if a.take(now) {
				n++
			}
			now = now.Add(askEvery / 10)
		}
		return n
	}
	if n := count(200); n < 200+maxAsks-2 || n > 200+maxAsks {
		t.Errorf("%d questions in %v, want 200 and %d more", n, 200*askEvery, maxAsks)
	}
	now = now.Add(maxAsks * askEvery)
	for i := range maxAsks {
		if !a.take(now) {
			t.Fatalf("after a quiet time only %d questions may come at once", i)
		}
	}
	if a.take(now) {
		t.Error("there is no end to the questions")
	}
}
