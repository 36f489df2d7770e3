package watchdog

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/overlayd/overlayd/internal/loop"
)

// Patience is how many watchdog intervals a probe may take.
type Patience int

const (
	Worker Patience = 1  // for a goroutine that never waits for long
	Lock   Patience = 12 // for a lock, which a change of a thousand networks may hold for a minute
)

// Watchdog counts the probes that are overdue.
type Watchdog struct {
	interval time.Duration
	log      *slog.Logger
	overdue  atomic.Int32
}

// New returns a Watchdog for a service that is killed after interval without a notification, or nil if interval is 0.
func New(interval time.Duration, log *slog.Logger) *Watchdog {
	if interval <= 0 {
		return nil
	}
	return &Watchdog{interval: interval, log: log}
}

// Watch calls probe regularly until ctx ends. A probe blocks while its part of the daemon hangs.
func (w *Watchdog) Watch(ctx context.Context, part string, patience Patience, probe func()) {
	for w != nil && loop.Sleep(ctx, w.interval/2) {
		limit := time.Duration(patience) * w.interval
		late := time.AfterFunc(limit, func() {
			w.overdue.Add(1)
			w.log.Error("a part of overlayd hangs; systemd will restart it", "part", part, "for", limit)
		})
		probe()
		if !late.Stop() {
			w.overdue.Add(-1)
		}
	}
}

// Run calls alive regularly while no probe is overdue, until ctx ends.
func (w *Watchdog) Run(ctx context.Context, alive func()) {
	for w != nil && loop.Sleep(ctx, w.interval/4) {
		if w.overdue.Load() == 0 {
			alive()
		}
	}
}
