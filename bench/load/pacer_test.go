package load

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// TestPacer runs senders that are delayed at random. None exceeds its rate, also not briefly after a delay.
func TestPacer(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		rate, delayed := 10*math.Pow(1e6, r.Float64()), r.IntN(2) == 0
		p, now := newPacer(rate, 100*time.Millisecond), time.Duration(0)
		var times []time.Duration
		for number, due, ok := p.next(now); ok; number, due, ok = p.next(now) {
			if number != uint64(len(times)) {
				t.Fatalf("burst %d has the number %d", len(times), number)
			}
			now = max(now, due)
			times = append(times, now)
			if delayed && r.IntN(50) == 0 {
				now += time.Duration(r.Int64N(int64(20 * time.Millisecond)))
			}
		}
		count, length := p.sent(now)
		share := float64(count) / length.Seconds() / rate
		if count != uint64(len(times)*p.burst) || share > 1.001 || !delayed && share < 0.999 {
			t.Fatalf("%d datagrams in %v at a rate of %v", count, length, rate)
		}
		const window = 40 // bursts
		for i := window; i < len(times); i++ {
			if took := times[i] - times[i-window]; took < window*p.interval-maxCatchUp {
				t.Fatalf("%d bursts of %d took %v at a rate of %v", window, p.burst, took, rate)
			}
		}
	}
}

func TestPacerWithoutLimit(t *testing.T) {
	p := newPacer(0, time.Second)
	if _, due, ok := p.next(2 * time.Second); !ok || due > 2*time.Second {
		t.Errorf("a late sender must send its first burst at once: %v, %v", due, ok)
	}
	if _, _, ok := p.next(2 * time.Second); ok {
		t.Error("the stream goes on after its end")
	}
}
