package tunnel

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// probes sends a probe, and reports whether the hub has answered it or the node has got it.
func probes(t *testing.T, from, to *node) (byHub bool) {
	t.Helper()
	nonce := time.Now().UnixNano()
	from.Probe(to.self, fmt.Append(nil, "question", nonce), fmt.Append(nil, "answer", nonce))
	select {
	case p := <-from.Packets():
		if string(p.Buf) != fmt.Sprint("answer", nonce) || p.From.String() != netip.AddrPortFrom(to.self, 0).String() {
			t.Fatalf("the answer is %q from %v", p.Buf, p.From)
		}
		return true
	case <-to.Packets():
		return false
	case <-time.After(limit):
		t.Fatal("the probe is lost")
		return false
	}
}

func TestAHubAnswersForANodeBehindNAT(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a, b := c.start(10), c.start(11)
	c.until("the promises", func() bool { return len(hubs[0].Guests()) == 2 && a.Connected() })
	if !probes(t, a, b) || !probes(t, hubs[0], b) {
		t.Error("a probe reaches a node behind NAT")
	}
	b.SetHubs(c.hubs, false)
	c.until("the hub to pass on probes for an ordinary node", func() bool { return !probes(t, a, b) })
	if heard := hubs[0].Heard(); len(heard) != 2 {
		t.Errorf("the hub hears %v, want both nodes", heard)
	}

	c.network.Partition(map[netip.Addr]int{address(10): 1})
	c.until("the hub to give up a silent node", func() bool { return len(hubs[0].Guests()) == 0 && len(hubs[0].Heard()) == 1 })
}

func TestOnlyAnIdleNodeWithAHubRests(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a := c.start(10)
	c.until("the session", a.Connected)
	if a.Resting() {
		t.Error("a node rests under traffic")
	}
	silence := func() time.Duration { return hubs[0].guest(a.self).promised().silence }
	a.inUse.Store(false)
	c.until("the node to rest", func() bool { return a.Resting() && a.Passive() && silence() > idleGap })
	a.inUse.Store(true)
	c.until("the node to wake", func() bool { return !a.Resting() && silence() < idleGap })
	a.inUse.Store(false)
	hubs[0].stop()
	c.until("the node to look for a hub", func() bool { return !a.Resting() && !a.Passive() })
}

func TestOnlyANodeBehindNATIsPassiveOnASlowLine(t *testing.T) {
	c, _ := newCluster(t, 1)
	a := c.start(10)
	c.until("the session", a.Connected)
	l := a.allLinks()[0]
	l.endPing(time.Now().Add(-5*time.Second), true)
	if !a.Passive() || !a.Reconnected().After(l.since) {
		t.Errorf("after a late answer: passive = %v, reconnected at %v", a.Passive(), a.Reconnected())
	}
	a.behindNAT.Store(false)
	if a.Passive() || !a.Reconnected().IsZero() {
		t.Error("an ordinary node relies on its hub")
	}
}

func TestPace(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, 30 * time.Millisecond, 5 * time.Second, maxRoundTrip} {
		for _, p := range []pace{{false, false, roundTrip}, {true, false, roundTrip}, {true, true, roundTrip}} {
			// TCP sends a lost ping again after two round trips at the latest.
			if got, _ := parsePromise(p.promise().bytes()); got != p.promise() || got.silence <= p.gap()+3*roundTrip {
				t.Errorf("%+v promises %+v", p, got)
			}
		}
	}
	now := time.Now()
	full := peak{}.with(now, 5*time.Second)
	if got := full.with(now.Add(peakHalfLife), time.Millisecond).value; got != 2500*time.Millisecond {
		t.Errorf("after one half-life the peak is %v", got)
	}
	if got := full.with(now, time.Hour).value; got != maxRoundTrip {
		t.Errorf("an outage gives the round trip %v", got)
	}
}
