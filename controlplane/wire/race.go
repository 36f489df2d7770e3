package wire

import (
	"context"
	"errors"
	"io"
	"time"
)

// attemptDelay is the delay between connection attempts that RFC 8305, section 5, recommends.
const attemptDelay = 250 * time.Millisecond

// First dials the addresses in order and returns the first connection that succeeds, as in Happy Eyeballs. It starts
// the next attempt after 250 ms, or immediately after an error. It cancels the remaining attempts and closes their
// connections. If all fail, it joins their errors.
func First[C io.Closer](ctx context.Context, addresses []string, dial func(ctx context.Context, address string) (C, error)) (C, error) {
	type result struct {
		conn C
		err  error
	}
	var none C
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	next := time.NewTimer(0)
	defer next.Stop()
	var errs []error
	for begun, ended := 0, 0; ended < len(addresses); {
		var more <-chan time.Time
		if begun < len(addresses) {
			more = next.C
		}
		select {
		case <-more:
			address := addresses[begun]
			begun++
			go func() { // attempt
				c, err := dial(ctx, address)
				select {
				case results <- result{c, err}:
				case <-ctx.Done():
					if err == nil {
						_ = c.Close() // another one was first
					}
				}
			}()
			next.Reset(attemptDelay)
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			ended++
			errs = append(errs, r.err)
			next.Reset(0)
		case <-ctx.Done():
			return none, errors.Join(append(errs, ctx.Err())...)
		}
	}
	if len(errs) == 0 {
		return none, errors.New("there is no address to connect to")
	}
	return none, errors.Join(errs...)
}
