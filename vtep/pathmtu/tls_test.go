package pathmtu

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// sendTLS takes a datagram over the connection between a node and a hub. It is faster than UDP, which must not make it win.
func (n *node) sendTLS(name netip.Addr, b []byte) error {
	w, b := n.net, slices.Clone(b)
	to := w.nodes[slices.IndexFunc(w.nodes, func(other *node) bool { return other.name == name })]
	if !n.prober.engine.hubs.includesSelf && !to.prober.engine.hubs.includesSelf {
		w.t.Errorf("%v sends to %v by TLS, and neither is a hub", n, to)
	}
	if n.down || to.down || n.noTLS || to.noTLS {
		return ErrNoConnection
	}
	n.sentByTLS++
	wait := n.site.uplink.backlog(w.now)
	w.at(wait+5*time.Millisecond, func() { to.receive(Source{Addr: n.name, TLS: true}, n.name, b) })
	return nil
}

// wantPath checks the path in both directions. tls says for each end whether it sends by TLS.
func wantPath(t *testing.T, a, b *node, relayed bool, tls [2]bool) {
	t.Helper()
	for i, ends := range [][2]*node{{a, b}, {b, a}} {
		c, size := ends[0].told[ends[1].name], 1500
		if relayed {
			size = 1480
		}
		if c.State != StateReachable || !c.Settled || c.Relay.IsValid() != relayed || c.TLS != tls[i] || int(c.Path) != size {
			t.Errorf("%v to %v: %+v", ends[0], ends[1], c)
		}
	}
}

func TestBlockedNodesTakeTLSAndReturn(t *testing.T) {
	for _, hubCount := range []int{1, 3} {
		for _, kind := range []siteKind{public, keepsPorts} {
			for _, after := range []time.Duration{0, time.Minute} {
				t.Run(fmt.Sprintf("%d hubs, kind %d, blocked after %v", hubCount, kind, after), func(t *testing.T) {
					blockAndOpen(t, newInternet(t, 1), hubCount, kind, after)
				})
			}
		}
	}
}

func blockAndOpen(t *testing.T, w *internet, hubCount int, kind siteKind, after time.Duration) {
	var hubs []*node
	for range hubCount {
		hubs = append(hubs, w.relay())
	}
	blocked, alsoBlocked, ordinary, home := w.add(kind), w.add(keepsPorts), w.add(public), w.add(keepsPorts)
	w.start(hubs...)
	w.run(after)
	blocked.site.noUDP, alsoBlocked.site.noUDP = true, true
	var flows []*flow
	for _, other := range w.nodes {
		if other != blocked {
			flows = append(flows, w.flow(blocked, other), w.flow(other, blocked))
		}
	}
	w.run(15 * time.Second)
	for _, hub := range hubs {
		wantPath(t, blocked, hub, false, [2]bool{true, true})
	}
	wantPath(t, blocked, alsoBlocked, true, [2]bool{true, true})
	wantPath(t, blocked, ordinary, true, [2]bool{true, false})
	wantPath(t, blocked, home, true, [2]bool{true, false})
	for _, f := range flows {
		f.longestPause = 0
	}
	w.run(time.Minute)
	blocked.site.noUDP, alsoBlocked.site.noUDP = false, false
	w.run(time.Minute)
	for _, other := range w.nodes {
		if other != blocked {
			wantPath(t, blocked, other, false, [2]bool{})
		}
	}
	for i, f := range flows {
		if f.longestPause > 100*time.Millisecond || w.now.Sub(f.last) > 100*time.Millisecond {
			t.Errorf("flow %d paused for %v, and last arrived %v ago", i, f.longestPause, w.now.Sub(f.last))
		}
	}
}

func TestTLSRanksBehindARelay(t *testing.T) {
	w := newInternet(t, 1)
	first, second, home, ordinary := w.relay(), w.relay(), w.add(keepsPorts), w.add(public)
	w.cut[[2]*site{home.site, first.site}], w.cut[[2]*site{home.site, ordinary.site}] = true, true
	w.start(first, second)
	w.run(time.Minute)
	wantPath(t, home, first, true, [2]bool{})
	wantPath(t, home, ordinary, true, [2]bool{})
}

func TestTLSIsUnusedWhileUDPWorks(t *testing.T) {
	w := newInternet(t, 1)
	hub := w.relay()
	w.add(keepsPorts)
	w.add(public)
	w.start(hub)
	w.run(time.Minute)
	for _, n := range w.nodes {
		if n.sentByTLS > 0 {
			t.Errorf("%v has sent %d datagrams by TLS", n, n.sentByTLS)
		}
	}
}

func TestTLSKeepsTheSizeOfTheUDPPath(t *testing.T) {
	w := newInternet(t, 1)
	hub, home := w.relay(), w.add(keepsPorts)
	home.site.mtu = 1400
	w.start(hub)
	w.run(time.Minute)
	home.site.noUDP = true
	w.run(10 * time.Minute) // the hub has forgotten the outside address by then
	hub.prober.RoutesChanged()
	w.run(time.Minute)
	for _, c := range []Choice{home.told[hub.name], hub.told[home.name]} {
		if !c.TLS || c.Path != 1400 {
			t.Errorf("%+v", c)
		}
	}
}

func TestIdleTLSIsQuiet(t *testing.T) {
	w := newInternet(t, 1)
	hubs, home := []*node{w.relay(), w.relay(), w.relay()}, w.add(keepsPorts)
	home.site.noUDP = true
	w.start(hubs...)
	home.prober.Watch([]netip.Addr{hubs[0].name}, func() {})
	w.run(5 * time.Minute)
	home.sentByTLS = 0
	w.run(time.Hour)
	// The node sends one datagram of each exchange. Each hub also has a few as a spare relay to the other two.
	if got, most := home.sentByTLS, len(hubs)*int(time.Hour/(25*time.Second)); got > most {
		t.Errorf("%d exchanges in an hour, want at most %d", got, most)
	}
	t.Logf("%d exchanges in an hour", home.sentByTLS)
	wantPath(t, home, hubs[0], false, [2]bool{true, true})
}

func TestIdleNodeTakesTLSAndReturns(t *testing.T) {
	for _, kind := range []siteKind{public, keepsPorts} {
		w := newInternet(t, 1)
		hub, n := w.relay(), w.add(kind)
		w.start(hub)
		for _, blocked := range []bool{true, false} {
			w.run(10 * time.Minute)
			n.site.noUDP = blocked
			began := w.now
			for w.now.Sub(began) < time.Minute && (n.told[hub.name].TLS != blocked || hub.told[n.name].TLS != blocked) {
				w.run(time.Second)
			}
			t.Logf("kind %d: TLS is %v after %v", kind, blocked, w.now.Sub(began))
			w.run(time.Second)
			wantPath(t, n, hub, false, [2]bool{blocked, blocked})
		}
	}
}

func TestIdleNodeReturnsOnALineWithoutUDP(t *testing.T) {
	for outage := 20 * time.Minute; outage < 30*time.Minute; outage += 3 * time.Minute {
		w := newInternet(t, 1)
		hub, n := w.relay(), w.add(keepsPorts)
		w.start(hub)
		w.run(10 * time.Minute)
		n.site.noUDP, n.noTLS = true, true
		w.run(outage)
		n.noTLS = false
		w.run(time.Minute)
		wantPath(t, n, hub, false, [2]bool{true, true})
	}
}

func TestNoTLSPath(t *testing.T) {
	for name, prepare := range map[string]func(hub, n *node){
		"the hub has an older release":        func(hub, _ *node) { hub.noTLS = true },
		"the node's route there is forbidden": func(hub, n *node) { n.forbidden = hub.name },
		"the hub's route there is forbidden":  func(hub, n *node) { hub.forbidden = n.name },
	} {
		t.Run(name, func(t *testing.T) {
			w := newInternet(t, 1)
			hub, blocked := w.relay(), w.add(public)
			blocked.site.noUDP = true
			prepare(hub, blocked)
			w.start(hub)
			w.run(time.Minute)
			for _, n := range w.nodes {
				if s := n.prober.Status()[0]; s.TLS || len(s.Candidates) != 1 || n.prober.Counters().SendErrors > 0 {
					t.Errorf("%v: %+v, %+v", n, s, n.prober.Counters())
				}
			}
		})
	}
}
