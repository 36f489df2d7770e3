package vtep

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/guard"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// Frames arrive between the readings of the two kinds of counters. Each is counted once, under its own reason.
func TestRuleDropsBetweenReadings(t *testing.T) {
	neighbour, stranger := addr.MAC{2, 0, 0, 0, 0, 1}, addr.MAC{2, 0, 0, 0, 0, 2}
	frames := func(n uint64) guard.Count { return guard.Count{Frames: n, Bytes: 60 * n} }
	var d ruleDrops
	var spoofed, unknown uint64
	for i, step := range []struct{ all, neighbour, stranger, spoofed, unknown uint64 }{
		{0, 0, 5, 0, 0},
		{20, 0, 30, 0, 20},
		{50, 0, 50, 0, 50},
		{57, 7, 50, 7, 50},
		{3, 1, 2, 8, 52}, // the table was removed and made again
	} {
		fresh, err := d.since(func() (ruleCounters, error) {
			return ruleCounters{
				map[forward.DropReason]guard.Count{forward.SourceSpoofed: frames(step.all)},
				map[addr.MAC]guard.Count{neighbour: frames(step.neighbour), stranger: frames(step.stranger)},
			}, nil
		}, func(m addr.MAC) bool { return m == neighbour })
		linktest.Must(t, err)
		spoofed, unknown = spoofed+fresh[forward.SourceSpoofed].Frames, unknown+fresh[forward.SourceMACUnknown].Frames
		if spoofed != step.spoofed || unknown != step.unknown {
			t.Errorf("reading %d: %d spoofed and %d unknown, want %d and %d", i, spoofed, unknown, step.spoofed, step.unknown)
		}
	}
}

// status, /metrics and the periodic check read the counters at the same time.
func TestRuleDropsConcurrentReaders(t *testing.T) {
	var d ruleDrops
	var kernel, counted atomic.Uint64
	var readers sync.WaitGroup
	for i := range 4 {
		readers.Go(func() {
			for range 20 {
				fresh, _ := d.since(func() (ruleCounters, error) {
					c := guard.Count{Frames: kernel.Add(1)}
					time.Sleep(time.Duration(i) * 100 * time.Microsecond) // so that readers would overtake each other
					return ruleCounters{byReason: map[forward.DropReason]guard.Count{forward.ProtocolRefused: c}}, nil
				}, nil)
				counted.Add(fresh[forward.ProtocolRefused].Frames)
			}
		})
	}
	readers.Wait()
	if counted.Load() != kernel.Load() {
		t.Errorf("%d drops counted of %d", counted.Load(), kernel.Load())
	}
}
