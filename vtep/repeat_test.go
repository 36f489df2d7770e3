package vtep

import (
	"context"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

// A host whose routes change all the time is read ten times a second, and less often if a read takes long.
func TestRepeatPauses(t *testing.T) {
	for _, c := range []struct {
		read, longest time.Duration
		want          int // in ten seconds
	}{
		{0, time.Second, 100},
		{10 * time.Millisecond, time.Second, 48},
		{250 * time.Millisecond, time.Second, 8},
		{250 * time.Millisecond, 4 * time.Second, 3},
	} {
		virtualtest.Run(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second-time.Millisecond)
			defer cancel()
			wake, reads := make(chan struct{}, 1), 0
			repeat(ctx, wake, c.longest, func() {
				time.Sleep(c.read)
				if reads++; reads < 1000 {
					wake <- struct{}{}
				}
			})
			if reads != c.want {
				t.Errorf("%d reads of %v, want %d", reads, c.read, c.want)
			}
		})
	}
}
