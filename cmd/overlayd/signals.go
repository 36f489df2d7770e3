package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/overlayd/overlayd/internal/supervise/fdstore"
)

// untilSignal returns a context that ends after SIGTERM or SIGINT. A second signal ends the process at once.
//
// SIGINT is the RestartKillSignal of the unit, because earlier releases also stop at it. The daemon then prepares for
// the restart while all its parts still run.
func untilSignal(ctx context.Context, store *fdstore.Store) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	go func() { // signals
		select {
		case s := <-signals:
			signal.Stop(signals)
			if s == syscall.SIGINT {
				store.Restart()
			}
			cancel(fmt.Errorf("%v signal received", s))
		case <-ctx.Done():
			signal.Stop(signals)
		}
	}()
	return ctx, func() { cancel(nil) }
}
