package replica

import (
	"log/slog"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/state"
	"github.com/overlayd/overlayd/internal/diagnosis/health"
)

// The reorder buffer is bounded.
func TestEarlyIsBounded(t *testing.T) {
	e := reorder{byPrevious: map[uint64]*statev1.Batch{}}
	for i := range uint64(maxEarly + 100) {
		e.add(&statev1.Batch{Previous: i + 10, Index: i + 11})
	}
	if n := len(e.byPrevious); n != maxEarly {
		t.Errorf("%d batches wait, want %d", n, maxEarly)
	}
	if b := e.next(10); b.GetIndex() != 11 {
		t.Errorf("the first is %v", b)
	}
	if b := e.next(500_000); b != nil || len(e.byPrevious) != 0 {
		t.Errorf("%v, and %d wait that are old", b, len(e.byPrevious))
	}
}

type noRaft struct{ Raft }

func (noRaft) Agreed() (*state.Store, string) { return nil, "" }

// Loading a snapshot drops buffered and journalled batches, which may belong to another history.
func TestMirrorDropsBatches(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	s := NewSyncer(New(""), &peer.Client{Log: log}, health.New(log))
	s.Raft = noRaft{}
	s.early.add(&statev1.Batch{Previous: 7, Index: 8})
	s.Journal.Add(7, 8, nil)
	if len(s.early.byPrevious) != 1 {
		t.Errorf("%d batches wait, want 1", len(s.early.byPrevious))
	}
	if err := s.Mirror(state.NewStore()); err != nil || len(s.early.byPrevious) != 0 || len(s.Journal.entries) != 0 {
		t.Errorf("%v; %d batches wait, and the journal has %d", err, len(s.early.byPrevious), len(s.Journal.entries))
	}
}
