package replica

import (
	"fmt"
	"testing"
)

func TestJournal(t *testing.T) {
	var j Journal
	const gap = 200
	for i := uint64(0); i < maxJournal+101; i++ {
		if i != gap && !j.Add(i, i+1, fmt.Append(nil, i)) {
			t.Fatalf("batch %d is not new", i)
		}
	}
	if len(j.entries) != maxJournal || j.Add(5, 6, nil) || j.Add(150, 151, nil) {
		t.Errorf("%d entries, or an old batch counts as new", len(j.entries))
	}
	for _, c := range [][2]int{{5, 0}, {gap - 3, 3}, {gap, 0}, {gap + 1, 10}} {
		if got := j.since(uint64(c[0]), 10); len(got) != c[1] || len(got) > 0 && string(got[0]) != fmt.Sprint(c[0]) {
			t.Errorf("since %d: %q, want %d batches", c[0], got, c[1])
		}
	}
}
