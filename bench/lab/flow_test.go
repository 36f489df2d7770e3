package lab

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/bench/load"
	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/vishvananda/netlink"
)

// TestFlow checks stall measurement and corruption detection.
func TestFlow(t *testing.T) {
	root(t)
	l := up(t, scenario(t, "kernel-only", nil))
	all := l.Stations("blue")
	a, b := all[0], all[1]
	f, err := startFlow(within(t), a, b, b.Addrs[0], 3<<20, 0)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := f.wait(); err != nil || got != [2]int64{3 << 20, 3 << 20} {
		t.Errorf("%v, %v", got, err)
	}

	if f, err = startFlow(within(t), a, b, b.Addrs[0], 0, 0); err != nil {
		t.Fatal(err)
	}
	const still = 500 * time.Millisecond
	if err := l.Router().Do(func() error {
		dev, err := netlink.LinkByName("h2")
		if err == nil {
			err = netlink.LinkSetDown(dev)
		}
		if err == nil {
			err = pause(within(t), still)
		}
		if err == nil {
			err = netlink.LinkSetUp(dev)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	before := f.arrived()
	if err := testbed.Await(within(t), "more", func(context.Context) (bool, error) {
		now := f.arrived()
		return now[0] > before[0] && now[1] > before[1], nil
	}); err != nil {
		t.Fatal(err)
	}
	if longest := f.pause(); longest < still/2 {
		t.Errorf("nothing arrived for %v at the longest, though a link was down for %v", longest, still)
	}
	if _, err := f.end(); err != nil {
		t.Error(err)
	}

	// Other bytes than the pattern has.
	var w direction
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		chunk := pattern(7)
		stamp(chunk, 0)
		chunk[flowChunk-1]++
		_, _ = theirs.Write(chunk)
	}()
	if err := w.receive(ours, 7); err == nil || !strings.Contains(err.Error(), "data is corrupt") {
		t.Errorf("a damaged byte: %v", err)
	}

	ctx, cancel := context.WithCancel(within(t))
	if f, err = startFlow(ctx, a, b, b.Addrs[0], 0, 0); err != nil {
		t.Fatal(err)
	}
	cancel()
	if _, err := f.wait(); !errors.Is(err, context.Canceled) {
		t.Errorf("a flow that was cut short: %v", err)
	}
}

// TestTalk checks that loss is detected and that streams repeat until stopped.
func TestTalk(t *testing.T) {
	l := up(t, scenario(t, "kernel-only", func(sc *testbed.Scenario) { sc.Hosts[1].Loss = 5e4 }))
	a, b := l.Host("h1"), l.Host("h2")
	if r, err := load.Ping(within(t), load.PingConfig{From: a, To: b.Overlay("blue"), Count: 10}); err != nil || r.Received == 0 { // addresses are resolved
		t.Fatalf("%+v, %v", r, err)
	}
	end := talk(within(t), load.UDPConfig{From: a, To: b, Address: b.Overlay("blue"), Size: streamSize, Rate: streamRate, Duration: 200 * time.Millisecond})
	// A stream that has lost something waits for it for 300 ms and a bit.
	if err := pause(within(t), 2*time.Second); err != nil {
		t.Fatal(err)
	}
	r, err := end()
	if err != nil || r.Received == 0 || r.Received >= r.Sent || r.SendTime < 400*time.Millisecond {
		t.Errorf("%+v, %v", r, err)
	}
	ctx, cancel := context.WithCancel(within(t))
	end = talk(ctx, load.UDPConfig{From: a, To: b, Address: b.Overlay("blue"), Size: streamSize, Rate: streamRate, Duration: time.Hour})
	cancel()
	if _, err := end(); !errors.Is(err, context.Canceled) {
		t.Errorf("a stream that was cut short: %v", err)
	}
}
