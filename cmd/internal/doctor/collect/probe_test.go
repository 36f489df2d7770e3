package collect

import (
	"context"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

func TestInterruptedSearchHasNoResult(t *testing.T) {
	const pathMTU = 1437
	for _, c := range []struct {
		interrupt bool
		want      int
	}{{false, pathMTU}, {true, 0}} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		path := method{send: func(_ netip.Addr, size int) error {
			if c.interrupt {
				cancel()
			}
			if size > pathMTU {
				return unix.EMSGSIZE
			}
			return nil
		}}
		if got := path.search(ctx, netip.MustParseAddr("192.0.2.2"), 1500, false).Size; got != c.want {
			t.Errorf("interrupted: %v; the size is %d, want %d", c.interrupt, got, c.want)
		}
	}
}
