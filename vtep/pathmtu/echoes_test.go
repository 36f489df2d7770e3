package pathmtu

import (
	"testing"
	"time"
)

// What got lost counts for a minute.
func TestEchoes(t *testing.T) {
	var e echoes
	start := time.Unix(1_800_000_000, 0)
	for i := range 300 { // of which the last 60 are in the last minute
		e.add(start.Add(time.Duration(i)*time.Second), i%3 == 0)
	}
	if asked, lost := e.sum(start.Add(299 * time.Second)); asked != 60 || lost != 20 {
		t.Errorf("%d of %d lost, want 20 of 60", lost, asked)
	}
	if asked, lost := e.sum(start.Add(330 * time.Second)); asked != 20 || lost > 7 {
		t.Errorf("half a minute later %d of %d are lost, want 7 of 20 at most", lost, asked)
	}
	if asked, lost := e.sum(start.Add(time.Hour)); asked != 0 || lost != 0 {
		t.Errorf("an hour later %d of %d are lost", lost, asked)
	}
}

// The loss ratio matches the round-trip loss of the path. Oversized probes do not count.
func TestEchoesOfPath(t *testing.T) {
	for _, c := range []struct{ loss, least, most float64 }{{0, 0, 0}, {0.1, 0.12, 0.26}} { // 0.1 each way makes 0.19
		asked, lost := 0, 0
		for seed := range uint64(20) {
			w, x, y, there, back := two(t, seed, 1500, addrA, addrB, path{mtu: 1400, delay: 20 * time.Millisecond, loss: c.loss, cut: true})
			x.stream[addrB], y.stream[addrA] = true, true
			w.run(20 * time.Second) // the other host is not there yet
			there.cut, back.cut = false, false
			w.run(time.Duration(seed) * time.Second)
			s := x.prober.Status()[0].Candidates[0]
			if c.loss == 0 && s.Lost != 0 {
				t.Errorf("%d of %d got lost %d s after the other host came", s.Lost, s.Asked, seed)
			}
			w.run(2 * time.Minute)
			s = x.prober.Status()[0].Candidates[0]
			asked += s.Asked
			lost += s.Lost
		}
		if share := float64(lost) / float64(asked); asked < 20*60 || share < c.least || share > c.most {
			t.Errorf("loss %v: %d of %d got lost", c.loss, lost, asked)
		}
	}
}
