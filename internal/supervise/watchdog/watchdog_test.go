package watchdog

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

func TestWatchdog(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		const interval = 10 * time.Second
		w := New(interval, slog.New(slog.DiscardHandler))
		var alive atomic.Int32
		lock := make(chan struct{}, 1)
		go w.Run(t.Context(), func() { alive.Add(1) })
		go w.Watch(t.Context(), "lock", Lock, func() { lock <- struct{}{}; <-lock })
		notified := func(after time.Duration) bool {
			time.Sleep(after)
			alive.Store(0)
			time.Sleep(interval / 2)
			return alive.Load() > 0
		}
		lock <- struct{}{}
		if !notified(time.Minute) {
			t.Error("a long change counts as a hang")
		}
		if notified(2 * time.Minute) {
			t.Error("a hang goes unnoticed")
		}
		<-lock
		if !notified(0) {
			t.Error("the end of a hang goes unnoticed")
		}
	})
}
