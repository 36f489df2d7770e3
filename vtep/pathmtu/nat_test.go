package pathmtu

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/header"
)

// canBeDirect says which pairs the routers allow a direct path.
func canBeDirect(a, b *node) bool {
	low, high := min(a.site.kind, b.site.kind), max(a.site.kind, b.site.kind)
	return a.site == b.site || low <= oneToOne || high != drawsPorts
}

func TestAllKindsOfNATConnect(t *testing.T) {
	for seed := range uint64(3) {
		w := newInternet(t, seed)
		hub := w.relay()
		for kind := range 2 * siteKinds {
			w.add(kind % siteKinds)
		}
		w.addAt(w.add(keepsPorts).site)
		w.start(hub)
		w.run(5 * time.Second)
		for _, a := range w.nodes {
			for _, b := range w.nodes {
				proven, relayed := a.reaches(b)
				if a != b && (!proven || relayed == canBeDirect(a, b)) {
					t.Errorf("seed %d: from %v to %v: %+v", seed, a, b, a.told[b.name])
				}
				if want := 1500 - header.RelayLen; relayed && int(a.told[b.name].Path) != want {
					t.Errorf("seed %d: the relayed path from %v to %v has %d bytes, want %d", seed, a, b, a.told[b.name].Path, want)
				}
			}
		}
	}
}

// The generator applies one fault after the other to a cluster in which two nodes exchange frames.
func TestFlowsSurviveChangesOfNAT(t *testing.T) {
	for seed := range uint64(16) {
		w := newInternet(t, seed)
		relays := []*node{w.relay(), w.relay()}
		a, b := w.add(keepsPorts+siteKind(w.rng.IntN(2))), w.add(siteKind(w.rng.IntN(int(siteKinds))))
		w.start(relays...)
		w.run(5 * time.Second)
		if seed%2 == 1 {
			w.budgetFor(100 + w.rng.IntN(900))
		}
		flows := []*flow{w.flow(a, b), w.flow(b, a)}
		faults := []func(){
			func() { a.site.outside, a.site.mappings = w.nextOutside(), nil },
			func() { a.site.mappings, b.site.mappings = nil, nil },
			func() { w.cut[[2]*site{a.site, b.site}] = !w.cut[[2]*site{a.site, b.site}] },
			func() {
				lost := w.rng.IntN(2)
				relays[lost].down, relays[1-lost].down = true, false
			},
			func() {}, // the mappings must not time out
		}
		for range 5 {
			fault := w.rng.IntN(len(faults))
			faults[fault]()
			w.run(35 * time.Second)
			for i, f := range flows {
				if pause := max(f.longestPause, w.now.Sub(f.last)); pause > 6*time.Second {
					t.Fatalf("seed %d, %v and %v: after fault %d, flow %d paused for %v", seed, a, b, fault, i, pause)
				}
			}
			wantDirect := canBeDirect(a, b) && !w.cut[[2]*site{a.site, b.site}]
			if _, relayed := a.reaches(b); relayed == wantDirect {
				t.Fatalf("seed %d, %v and %v: after fault %d, the path is %+v", seed, a, b, fault, a.told[b.name])
			}
		}
	}
}

func TestMoveFromRelayLosesNothing(t *testing.T) {
	for seed := range uint64(10) {
		w := newInternet(t, seed)
		hub, a, b := w.relay(), w.add(keepsPorts), w.add(keepsPorts)
		w.cut[[2]*site{a.site, b.site}] = true
		w.start(hub)
		w.run(5 * time.Second)
		if _, relayed := a.reaches(b); !relayed {
			t.Fatalf("seed %d: the path is %+v", seed, a.told[b.name])
		}
		f := w.flow(a, b)
		clear(w.cut)
		w.run(10 * time.Second)
		const inFlight = 1
		if _, relayed := a.reaches(b); relayed || f.arrived < f.sent-inFlight {
			t.Errorf("seed %d: %d of %d frames have arrived, and the path is %+v", seed, f.arrived, f.sent, a.told[b.name])
		}
	}
}

func TestIdleMappingsStayOpen(t *testing.T) {
	w := newInternet(t, 1)
	hub, a, b := w.relay(), w.add(keepsPorts), w.add(keepsPorts)
	w.start(hub)
	w.run(3 * time.Minute)
	f := w.flow(a, b)
	w.run(time.Second)
	if f.arrived < f.sent-1 || a.prober.Counters().Moves > 1 {
		t.Errorf("%d of %d frames have arrived, after %d moves", f.arrived, f.sent, a.prober.Counters().Moves)
	}
}

func TestRelayCoversBrokenPath(t *testing.T) {
	w := newInternet(t, 1)
	hub, a, b := w.relay(), w.add(public), w.add(public)
	b.site.mtu = 1400
	w.start(hub)
	w.flow(a, b)
	w.run(15 * time.Second)
	status := func() PeerStatus { return a.prober.Status()[1] }
	if n := len(status().Candidates); n != 1 {
		t.Errorf("a peer with a direct path has %d candidates", n)
	}
	w.cut[[2]*site{a.site, b.site}] = true
	w.run(4 * time.Second)
	if s := status(); s.Relay != hub.name || s.Path != 1400-header.RelayLen || !strings.Contains(s.Why, "no longer answers") {
		t.Errorf("with a broken path: %+v", s)
	}
	clear(w.cut)
	w.run(30 * time.Second)
	if s := status(); s.Relay.IsValid() || len(s.Candidates) != 1 {
		t.Errorf("after the repair: %+v", s)
	}
}

func TestRelayIsNoWayAroundForbiddenRoute(t *testing.T) {
	w := newInternet(t, 1)
	hub, a, b := w.relay(), w.add(public), w.add(public)
	a.forbidden = b.name
	w.start(hub)
	f := w.flow(a, b)
	w.run(20 * time.Second)
	relayed := slices.ContainsFunc(a.history, func(m moment) bool { return m.Relay.IsValid() })
	if relayed || a.told[b.name].State != StateNoRoute {
		t.Errorf("%d frames have arrived, by %+v", f.arrived, a.told[b.name])
	}
}

func TestHubThatDoesNotRelayStillLocates(t *testing.T) {
	w := newInternet(t, 1)
	hub, a, b, c := w.add(public), w.add(keepsPorts), w.add(keepsPorts), w.add(drawsPorts)
	w.start(hub)
	w.run(5 * time.Second)
	if proven, relayed := a.reaches(b); !proven || relayed {
		t.Errorf("between routers that keep ports: %+v", a.told[b.name])
	}
	if got := a.told[c.name]; got.State != StateNoRoute || got.Remote != c.name {
		t.Errorf("to a router that draws ports: %+v", got)
	}
}

// Another host has the private address of a peer on this LAN. It must neither get the peer's frames nor pass for it.
func TestPrivateAddressOfAnotherHost(t *testing.T) {
	w := newInternet(t, 1)
	hub, a := w.relay(), w.add(drawsPorts)
	neighbor := w.addAt(a.site)
	far := w.addAt(w.add(drawsPorts).site)
	if far.local != neighbor.local {
		t.Fatal("the addresses differ")
	}
	w.start(hub)
	w.run(10 * time.Second)
	there := netip.AddrPortFrom(far.local, vxlanPort)
	for _, m := range a.history {
		if m.Peer == far.name && (m.Remote == far.local || slices.Contains(m.AcceptPorts, there)) {
			t.Fatalf("at %v: %+v", m.at, m.Choice)
		}
	}
	if got := a.told[neighbor.name]; got.Remote != neighbor.local {
		t.Errorf("the neighbor: %+v", got)
	}
}

func TestOnlyNodesThatReassembleGetPieces(t *testing.T) {
	w := newInternet(t, 1)
	a, b, older := w.add(public), w.add(public), w.add(public)
	older.prober.engine.host.symmetric = false
	w.start()
	w.run(3 * time.Second)
	if !a.told[b.name].Splits || a.told[older.name].Splits || older.told[a.name].Splits {
		t.Errorf("%+v, %+v and %+v", a.told[b.name], a.told[older.name], older.told[a.name])
	}
	dipped := slices.ContainsFunc(a.history, func(m moment) bool { return m.Peer == b.name && !m.Splits })
	if dipped {
		t.Error("the MTU of a network would have dipped before the first answer")
	}
}

// In a large cluster, idle peers are probed less often than a router keeps a mapping. The hub must keep its paths all the same, and the
// other paths must come back with the first frames.
func TestIdlePathsInLargeCluster(t *testing.T) {
	for seed := range uint64(16) {
		w := newInternet(t, seed)
		hub := w.relay()
		a, b := w.add(siteKind(seed)%siteKinds), w.add(siteKind(seed)/siteKinds%siteKinds)
		w.start(hub)
		w.run(5 * time.Second)
		peers := 100 + w.rng.IntN(900)
		w.budgetFor(peers)
		hub.history = nil
		w.run(time.Duration(60+w.rng.IntN(600)) * time.Second)
		if len(hub.history) > 0 {
			t.Errorf("seed %d, %d peers: the hub has changed a path %d times", seed, peers, len(hub.history))
		}
		f := w.flow(a, b)
		w.run(30 * time.Second)
		if pause := max(f.longestPause, w.now.Sub(f.last)); pause > 2*time.Second {
			t.Errorf("seed %d, %d peers: the frames from %v to %v were lost for %v", seed, peers, a, b, pause)
		}
	}
}
