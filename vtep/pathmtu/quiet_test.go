package pathmtu

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// idleSite is a worker behind NAT with three hubs, after all has settled.
type idleSite struct {
	*internet
	hubs []*node
	home *node
}

func newIdleSite(t *testing.T, seed uint64, kind siteKind, prepare func(*idleSite)) *idleSite {
	w := newInternet(t, seed)
	s := &idleSite{internet: w, hubs: []*node{w.relay(), w.relay(), w.relay()}, home: w.add(kind)}
	if prepare != nil {
		prepare(s)
	}
	w.start(s.hubs...)
	w.run(5*time.Minute + time.Duration(w.rng.IntN(30_000))*ms)
	return s
}

// rate returns the bytes/s on the worker's line.
func (s *idleSite) rate() int {
	const seconds = 2 * 3600
	s.home.site.bytes = 0
	for range seconds / 30 {
		for _, n := range s.nodes {
			n.prober.RoutesChanged() // as the VTEP does
		}
		s.run(30 * time.Second)
	}
	return s.home.site.bytes / seconds
}

//test:norace
func TestBytesOfAnIdleNode(t *testing.T) {
	for name, c := range map[string]struct {
		most    int
		prepare func(*idleSite)
	}{
		"alone":                  {35, nil},
		"on a narrow line":       {45, func(s *idleSite) { s.home.site.mtu = 1492 }},
		"with short mappings":    {55, func(s *idleSite) { s.timeout = 20 * time.Second }},
		"with 1 % loss":          {45, func(s *idleSite) { s.home.site.loss = 0.01 }},
		"without UDP":            {20, func(s *idleSite) { s.home.site.noUDP = true }},
		"with a dead hub":        {35, func(s *idleSite) { s.at(time.Minute, func() { s.hubs[0].down = true }) }},
		"with an ordinary peer":  {47, func(s *idleSite) { s.add(public) }},
		"with a peer behind NAT": {47, func(s *idleSite) { s.add(keepsPorts) }},
		"with a relayed peer":    {45, func(s *idleSite) { s.add(drawsPorts) }},
		"with a dead peer":       {45, func(s *idleSite) { s.add(public).down = true }},
		"with replicas everywhere": {35, func(s *idleSite) {
			s.home.prober.Watch([]netip.Addr{s.hubs[0].name}, func() {})
			s.hubs[0].prober.Watch([]netip.Addr{s.home.name}, func() {})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newIdleSite(t, 1, keepsPorts, c.prepare)
			for _, n := range s.nodes {
				n.history = nil
			}
			rate := s.rate()
			t.Logf("%d bytes/s", rate)
			if rate > c.most {
				t.Errorf("%d bytes/s, want at most %d", rate, c.most)
			}
			for _, n := range s.nodes {
				if len(n.history) > 0 || n.prober.InUse() {
					t.Errorf("%v is in use: %v, and has changed paths: %+v", n, n.prober.InUse(), n.history)
				}
			}
		})
	}
}

//test:norace
func TestIdleNodeGetsFirstFrames(t *testing.T) {
	for seed := range uint64(16) {
		var sender *node
		s := newIdleSite(t, seed, keepsPorts+siteKind(seed%2), func(s *idleSite) {
			s.timeout = []time.Duration{30 * time.Second, 20 * time.Second}[seed/2%2]
			sender = s.add(siteKind(seed / 4))
		})
		f := s.flow(sender, s.home)
		s.run(5 * time.Second)
		const inFlight = 2
		if f.arrived < f.sent-inFlight {
			t.Errorf("seed %d: %d of %d frames have arrived from %v", seed, f.arrived, f.sent, sender)
		}
	}
}

//test:norace
func TestIdleNodeWithANewAddress(t *testing.T) {
	for seed := range uint64(16) {
		var other *node
		s := newIdleSite(t, seed, keepsPorts+siteKind(seed%2), func(s *idleSite) { other = s.add(siteKind(seed / 4)) })
		sender := []*node{other, s.hubs[0]}[seed/2%2]
		s.home.site.outside, s.home.site.mappings = s.nextOutside(), nil
		f := s.flow(sender, s.home)
		if _, ok := s.runUntil(30*time.Second, func() bool { return f.arrived > 0 }); !ok {
			t.Errorf("seed %d: no frame has arrived from %v", seed, sender)
		}
	}
}

//test:norace
func TestReceiverRecoversAtOnce(t *testing.T) {
	for seed := range uint64(16) {
		var sender *node
		s := newIdleSite(t, seed, keepsPorts+siteKind(seed%2), func(s *idleSite) { sender = s.add(siteKind(seed / 4)) })
		f := s.flow(sender, s.home)
		s.run(3 * time.Minute)
		if !s.home.prober.InUse() {
			t.Errorf("seed %d: the receiver is not in use", seed)
		}
		s.home.site.outside, s.home.site.mappings = s.nextOutside(), nil
		s.run(20 * time.Second)
		pause := max(f.longestPause, s.now.Sub(f.last))
		if pause > 2*time.Second {
			t.Errorf("seed %d: the frames from %v paused for %v", seed, sender, pause)
		}
	}
}

// A hub that starts knows no outside address. Its probes by TLS make the nodes show themselves.
func TestRestartedHubFindsIdleNode(t *testing.T) {
	for seed := range uint64(4) {
		s := newIdleSite(t, seed, keepsPorts, nil)
		hub := s.hubs[0]
		hub.setPeers()
		hub.setPeers(Peer{Address: s.home.name, Node: true})
		s.run(5 * time.Second)
		wantPath(t, hub, s.home, false, [2]bool{})
	}
}

func TestCheckProbesOnce(t *testing.T) {
	w, x, _, there, _ := two(t, 1, 1500, addrA, addrB, path{mtu: 1500, delay: ms})
	w.run(2 * time.Second)
	var sizes []int
	w.tap = func(from, _ netip.Addr, _ []byte, size int) {
		if from == addrA && size == 1500 {
			sizes = append(sizes, size)
		}
	}
	check := func() {
		x.prober.Check([]netip.Addr{addrB})
		x.wake()
	}
	check()
	check()
	w.run(10 * time.Second)
	if !slices.Equal(sizes, []int{1500}) || x.prober.InUse() {
		t.Errorf("the full-size probes are %v, and the host is in use: %v", sizes, x.prober.InUse())
	}
	there.mtu = 1400
	check()
	if _, ok := w.runUntil(2*time.Second, x.settledAt(addrB, 1400)); !ok {
		t.Errorf("%+v", x.told[addrB])
	}
}
