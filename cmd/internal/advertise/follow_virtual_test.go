//go:build !race

package advertise

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// A change without a notification is still detected. The test uses virtual time, which does not work with the race
// detector.
func TestAddressesAreLookedAtAnyway(t *testing.T) {
	r := newReaddressed(t, "192.0.2.10", "", true)
	synctest.Test(t, func(t *testing.T) {
		r.changed = loop.NewSignal()
		h, m := &slowHost{routed: r.h}, &telling{told: make(chan []string)}
		m.choice = r.m.choice
		a := New(m, r, r.changed, h, slog.New(slog.DiscardHandler))
		changes, ended := make(chan struct{}), make(chan struct{})
		go func() { defer close(ended); a.run(t.Context(), changes) }()
		time.Sleep(10 * resyncEvery)
		h.now("192.0.2.77")
		select {
		case got := <-m.told:
			if !slices.Equal(got, []string{"192.0.2.77"}) {
				t.Errorf("proposed %v", got)
			}
		case <-time.After(resyncEvery + 2*checkEvery):
			t.Error("the address that came without a word was not proposed")
		}
		close(changes)
		<-ended
	})
}
