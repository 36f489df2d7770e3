package state

import (
	"bytes"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
)

// A replica at index 4 meets stores that share its history up to index 3.
func TestForked(t *testing.T) {
	same := func(w *world) { w.network("red", "10.43.0.0/24") }
	other := func(w *world) { w.network("green", "10.44.0.0/24") }
	later := func(w *world) { w.network("yellow", "10.45.0.0/24") }
	noChange := func(w *world) { w.must(&statev1.CollectLeases{}) }
	restore := func(w *world) {
		if err := w.Restore(bytes.NewReader(snapshotOf(t, w.Snapshot()))); err != nil {
			t.Fatal(err)
		}
	}
	after := func(steps ...func(*world)) *world {
		w := newWorld(t)
		w.network("blue", "10.42.0.0/24")
		for _, step := range steps {
			step(w)
		}
		return w
	}
	index, sum := after(same).Position()
	for name, c := range map[string]struct {
		store             *world
		forked, withNoSum bool
	}{
		"current":                  {after(same), false, false},
		"behind":                   {after(same, later), false, false},
		"ahead":                    {after(), true, true},
		"another change":           {after(other), true, false},
		"another change, and more": {after(other, later), true, false},
		"no change at that index":  {after(noChange, later), true, true},
		"a restored backup":        {after(restore, noChange, later), false, false},
	} {
		if got := c.store.Forked(index, sum); got != c.forked {
			t.Errorf("%s: forked is %t", name, got)
		}
		if got := c.store.Forked(index, 0); got != c.withNoSum {
			t.Errorf("%s, without a sum: forked is %t", name, got)
		}
	}
}
