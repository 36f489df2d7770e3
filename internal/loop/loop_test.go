package loop

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

func TestRun(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		wake, begin := NewSignal(), time.Now()
		time.AfterFunc(time.Minute, wake.Notify)
		var at []time.Duration
		Run(ctx, wake, func() time.Duration {
			switch at = append(at, time.Since(begin)); len(at) {
			case 1:
				wake.Notify()
				wake.Notify()
			case 2:
				return time.Second
			}
			return Idle
		})
		if want := []time.Duration{0, 0, time.Second, time.Minute}; !slices.Equal(at, want) {
			t.Errorf("steps at %v, want %v", at, want)
		}
	})
}

func TestBackoff(t *testing.T) {
	b, now := Backoff{Min: time.Second, Max: 5 * time.Second}, time.Now()
	for _, want := range []time.Duration{1, 2, 4, 5, 5} {
		d := b.Fail(now)
		if d != want*time.Second || b.Due(now.Add(d-1)) || !b.Due(now.Add(d)) {
			t.Errorf("got %v, want %d s, and due just then", d, want)
		}
	}
	if b.Reset(); b.Due(now.Add(time.Hour)) || b.Fail(now) != time.Second {
		t.Error("Reset does not start over")
	}
	b = Backoff{Min: time.Second, Max: time.Second, Jitter: true}
	seen := map[time.Duration]bool{}
	for range 100 {
		d := b.Fail(now)
		if seen[d] = true; d < time.Second/2 || d >= 3*time.Second/2 {
			t.Errorf("%v is out of range", d)
		}
	}
	if len(seen) == 1 {
		t.Error("no jitter")
	}
}

func TestUntil(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		begin, calls := time.Now(), 0
		if !Until(ctx, time.Second, func() bool { calls++; return calls == 3 }) || time.Since(begin) != 2*time.Second {
			t.Errorf("%d calls in %v, want 3 in 2 s", calls, time.Since(begin))
		}
		if Until(ctx, time.Second, func() bool { return false }) || !Until(ctx, time.Second, func() bool { return true }) {
			t.Error("after the context has ended, only the condition must count")
		}
	})
}
