package peer

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
)

func TestRetrySaysWhatItSaw(t *testing.T) {
	for name, c := range map[string]struct {
		attempt func(context.Context) error
		want    string
	}{
		"every attempt fails": {
			func(context.Context) error { return Unavailable(errors.New("not the leader")) },
			"the managers have no leader, or this node does not reach it: ",
		},
		"the first attempt takes all the time": {
			func(ctx context.Context) error {
				<-ctx.Done()
				return ctx.Err()
			},
			"the request to the managers has run out of time: ",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			_, err := Retry(ctx, func() (struct{}, error) { return struct{}{}, c.attempt(ctx) })
			if connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: got %v, want an unavailable error with %q", name, err, c.want)
			}
		})
	}
}
