package collect

import (
	"context"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/virtualtest"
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

func TestOneLossAtTheLimitIsNoMTU(t *testing.T) {
	for _, wide := range []bool{false, true} {
		var sent atomic.Int32
		path := method{send: func(netip.Addr, int) error {
			first := sent.Add(1) == 1
			if first {
				return unix.EMSGSIZE
			}
			return nil
		}}
		got := path.search(t.Context(), netip.MustParseAddr("192.0.2.2"), 1500, wide)
		if got.Size != 1500 {
			t.Errorf("wide: %v; the size is %d, want 1500", wide, got.Size)
		}
	}
}

func TestLossesOfBurstAreNoMTU(t *testing.T) {
	const limit = 1499
	for _, pathMTU := range []int{0, leastSearched, 1280, 1437, limit} {
		for _, burst := range []int32{1, 15, 100} {
			virtualtest.Run(t, func(t *testing.T) {
				var inFlight atomic.Int32
				got := largestTogether(limit, func(size int) bool {
					inFlight.Add(1)
					defer inFlight.Add(-1)
					time.Sleep(time.Millisecond)
					overloaded := inFlight.Load() > burst
					time.Sleep(time.Millisecond)
					return size <= pathMTU && !overloaded
				})
				if got != pathMTU {
					t.Errorf("the path carries %d probes at once: the size is %d, want %d", burst, got, pathMTU)
				}
			})
		}
	}
}
