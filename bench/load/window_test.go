package load

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vishvananda/netlink"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestAwaitArrival(t *testing.T) {
	const ms, never = time.Millisecond, time.Hour
	for _, c := range []struct {
		name                            string
		duration, arrival, cancel, want time.Duration
	}{
		{"data has arrived", 100 * ms, 50 * ms, never, 100 * ms},
		{"data arrives late", 100 * ms, 300 * ms, never, 300 * ms},
		{"the path is dead", 100 * ms, never, never, silentWindow},
		{"the path is dead in a long measurement", 4 * time.Second, never, never, 4 * time.Second},
		{"the run is cancelled", 100 * ms, never, 205 * ms, 205 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), c.cancel)
				defer cancel()
				start := time.Now()
				time.Sleep(c.duration)
				awaitArrival(ctx, start, func() bool { return time.Since(start) >= c.arrival })
				if got := time.Since(start); got != c.want {
					t.Errorf("the measurement took %v, want %v", got, c.want)
				}
			})
		})
	}
}

// At this rate, the kernel sends segments some 100 ms apart. Most measurements of 1 ms fall between them.
func TestClientOutlastsAPause(t *testing.T) {
	ns, at := loopbackServer(t)
	l := &overlaydv1.BenchLoad{
		Kind: overlaydv1.BenchLoad_KIND_TCP, Flows: 1, Size: 1000, Rate: 2e5, CongestionControl: "reno",
		Warmup: durationpb.New(50 * time.Millisecond), Duration: durationpb.New(time.Millisecond),
	}
	if res, err := (Client{ns, at, 1}).Run(t.Context(), l); err != nil || res.Rate == 0 {
		t.Errorf("want a rate: %v, %v", res, err)
	}
}

// The link is down just before the measurement, so TCP waits for a retransmission timeout.
func TestTCPOutlastsAPause(t *testing.T) {
	for _, direction := range []Direction{Forward, Reverse, Both} {
		ns := loopback(t)
		interrupt := func(open bool) {
			if !open {
				return
			}
			linktest.Must(t, ns.Do(func() error { return netlink.LinkSetDown(linktest.Device(t, "lo")) }))
			time.Sleep(50 * time.Millisecond) // the receivers empty their sockets
			linktest.Must(t, ns.Do(func() error { return link.SetUp("lo") }))
		}
		r, err := TCP(within(t), TCPConfig{
			From: ns, To: ns, Address: local4, Direction: direction,
			Warmup: 10 * time.Millisecond, Duration: time.Millisecond, OnWindow: interrupt,
		})
		linktest.Must(t, err)
		if (r.Forward.Bytes > 0) != (direction != Reverse) || (r.Reverse.Bytes > 0) != (direction != Forward) {
			t.Errorf("direction %d: %+v", direction, r)
		}
	}
}
