package learn

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"
)

// inParallel runs work on up to jobs items at once and reports the results in item order. It stops at report's first
// error.
func inParallel[T, R any](ctx context.Context, items []T, jobs int, work func(T) R, report func(T, R) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make([]chan R, len(items))
	for i := range results {
		results[i] = make(chan R, 1)
	}
	go func() {
		var group errgroup.Group
		group.SetLimit(jobs)
		for i, item := range items {
			group.Go(func() error {
				if ctx.Err() == nil {
					results[i] <- work(item)
				}
				close(results[i])
				return nil
			})
		}
	}()
	for i, item := range items {
		r := <-results[i]
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if err := report(item, r); err != nil {
			return err
		}
	}
	return nil
}
