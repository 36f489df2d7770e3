package pathmtu

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// star is a hub with many peers, each of which knows only the hub.
type star struct {
	*world
	hub     *host
	peers   []netip.Addr
	packets int // probes that the hub has sent
	bytes   int
}

func newStar(t *testing.T, count int) *star {
	s := &star{world: newWorld(t, 1)}
	s.hub = s.host(1500, addrA6)
	var peers []Peer
	for address := netip.MustParseAddr("2001:db8:1::1"); len(peers) < count; address = address.Next() {
		s.join(addrA6, address, path{mtu: 1500, delay: ms})
		s.host(1500, address).setPeers(peerAt(addrA6))
		s.peers, peers = append(s.peers, address), append(peers, peerAt(address))
	}
	s.tap = func(from, _ netip.Addr, payload []byte, size int) {
		if from != addrA6 {
			return
		}
		if m, err := s.hub.prober.engine.host.keys.Parse(payload); err == nil && m.Type == probe.Probe {
			s.packets, s.bytes = s.packets+1, s.bytes+size
		}
	}
	s.hub.setPeers(peers...)
	s.run(30 * time.Second)
	return s
}

// rate returns what the hub sends each second.
func (s *star) rate(window time.Duration) (packets, bytes float64) {
	s.packets, s.bytes = 0, 0
	s.run(window)
	return float64(s.packets) / window.Seconds(), float64(s.bytes) / window.Seconds()
}

//test:norace
func TestIdleProbesDoNotGrowWithThePeers(t *testing.T) {
	few, _ := newStar(t, 30).rate(10 * time.Minute)
	s := newStar(t, 1000)
	for _, peer := range s.peers {
		if !s.hub.settledAt(peer, 1500)() {
			t.Fatalf("the path to %v is not proven: %+v", peer, s.hub.told[peer])
		}
	}
	many, _ := s.rate(10 * time.Minute)
	if few == 0 || many > 1.5*few {
		t.Errorf("%.1f probes a second to 30 peers, and %.1f to 1,000", few, many)
	}
	for range 60 {
		if burst, _ := s.rate(time.Second); burst > 6*many {
			t.Fatalf("%.0f probes in one second, and %.1f on average", burst, many)
		}
	}
}

//test:norace
func TestBusyPeersShareABudget(t *testing.T) {
	s := newStar(t, 300)
	costWith := func(busy int) float64 {
		for _, peer := range s.peers[:busy] {
			s.hub.stream[peer] = true
		}
		s.run(10 * time.Second)
		_, bytes := s.rate(time.Minute)
		return bytes
	}
	idle, two, twenty := costWith(0), costWith(2), costWith(20)
	if two <= idle || twenty > 1.3*two {
		t.Errorf("probes take %.0f B/s when idle, %.0f with 2 busy peers, and %.0f with 20", idle, two, twenty)
	}
}

// An idle peer among many is probed rarely, so the first traffic has to find what has changed meanwhile.
//
//test:norace
func TestNarrowedIdlePathIsFoundOnUse(t *testing.T) {
	s := newStar(t, 300)
	peer := s.peers[150]
	s.paths[pair{addrA6, peer}].mtu = 1400
	s.hub.stream[peer] = true
	if took, found := s.runUntil(3*time.Second, func() bool { return s.hub.told[peer].Path <= 1400 }); !found {
		t.Errorf("after %v of traffic the path has %d", took, s.hub.told[peer].Path)
	}
}

//test:norace
func TestHeavyTrafficKeepsItsPace(t *testing.T) {
	s := newStar(t, 300)
	for _, peer := range s.peers[:40] {
		s.hub.stream[peer] = true
	}
	heavy := s.peers[0]
	var send func()
	send = func() {
		s.hub.traffic[heavy] += heavyTraffic
		s.at(trafficInterval/2, send)
	}
	send()
	s.run(10 * time.Second)
	s.paths[pair{addrA6, heavy}].mtu = 1400
	if took, found := s.runUntil(4*time.Second, func() bool { return s.hub.told[heavy].Path <= 1400 }); !found {
		t.Errorf("after %v the path has %d", took, s.hub.told[heavy].Path)
	}
}

//test:norace
func TestOverloadedHostProbesLess(t *testing.T) {
	for _, count := range []int{10, 200} {
		s := newStar(t, count)
		healthy, _ := s.rate(10 * time.Minute)
		s.packets = 0
		began := s.now
		for s.now.Sub(began) < 10*time.Minute {
			s.now = s.now.Add(time.Second) // all events of this second happen late
			s.run(100 * ms)
		}
		if starved := float64(s.packets) / s.now.Sub(began).Seconds(); starved >= healthy {
			t.Errorf("with %d peers: %.2f probes a second when starved, and %.2f when healthy", count, starved, healthy)
		}
	}
}

func TestSweepsAreAdmitted(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	idle, busy := &peer{}, &peer{activity: activity{trafficAt: now}}
	b := budget{peers: FewPeers + 1}
	admitted := func(p *peer) bool { _, ok := b.admitSweeps(now, p); return ok }
	if got := []bool{admitted(idle), admitted(idle), admitted(busy)}; !slices.Equal(got, []bool{true, false, true}) {
		t.Errorf("two idle peers and a busy one are admitted: %v", got)
	}
	b.noteDelay(now, time.Second)
	if admitted(busy) {
		t.Error("an overloaded host sweeps")
	}
	now = now.Add(idleSweepEvery)
	if !admitted(idle) {
		t.Error("no sweeps after the overload")
	}
}

//test:norace
func TestSampleCoversTheTroubledAndSomeOthers(t *testing.T) {
	s := newStar(t, 200)
	dead, busy := s.peers[77], s.peers[150]
	s.paths[pair{addrA6, dead}].cut = true
	s.hub.stream[dead], s.hub.stream[busy] = true, true
	s.run(10 * time.Second)
	picked := func(which scope) (all []netip.Addr) {
		for _, p := range s.hub.prober.engine.tester.pick(s.now, which) {
			all = append(all, p.address)
		}
		return all
	}
	sample := picked(scope{sample: true})
	if !slices.Contains(sample, dead) || !slices.Contains(sample, busy) || len(sample) != 2+maxTestedIdle {
		t.Errorf("the sample is %v", sample)
	}
	if slices.Equal(sample, picked(scope{sample: true})) {
		t.Error("two samples have the same idle peers")
	}
	if one := picked(scope{peer: s.peers[3]}); !slices.Equal(one, s.peers[3:4]) {
		t.Errorf("a test of one peer covers %v", one)
	}
}
