package tables

import (
	"context"
	"net/netip"
	"sync"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func (w *world) filter(peer fdb.VTEPID, f Filter) {
	r := *w.routes[peer]
	r.Filter, w.routes[peer] = f, &r
	w.setRoutes()
}

// datagramFrom returns a batch with one empty VXLAN datagram.
func datagramFrom(from netip.Addr, v addr.VNI) []forward.Received {
	return []forward.Received{{From: from, Data: []byte{header.VXLANFlagVNI, 0, 0, 0, byte(v >> 16), byte(v >> 8), byte(v), 0}}}
}

// pass reports that the workers have exchanged datagrams with a peer.
func (w *world) pass(peer fdb.VTEPID, since Epoch) {
	w.mirror.Sent(peer, since)
	w.tables.Arrived(datagramFrom(vteps[peer], vni), since)
}

func TestLeaseChecks(t *testing.T) {
	filtered := func(f Filter) given { return func(s *scene) { s.filter(s.peer, f) } }
	leased, strict, renewed := filtered(Leased), filtered(Leased|Strict), filtered(Leased|Strict|Renewed)
	passes := func(s *scene) { s.pass(s.peer, s.tables.Epoch()) }
	ages := func(s *scene) { s.tables.ageLeases() }
	exempt := func(v addr.VNI) given {
		return func(s *scene) {
			s.routes[s.peer].Exempt = []addr.VNI{v}
			s.setRoutes()
		}
	}
	frame := tcp4(opts{})
	checkRows(t, []check{
		{"another peer has a filter", frame, fast, func(s *scene) { s.filter(s.peer+1, Leased|Strict) }},
		{"no lease", frame, workersFirst, leased},
		{"no lease, strict", frame, refused, strict},
		{"lease", frame, fast, both(leased, passes)},
		{"lease, strict", frame, fast, both(strict, passes)},
		{"exempt network", frame, fast, both(strict, exempt(vni))},
		{"another network is exempt", frame, refused, both(strict, exempt(vni), exempt(vni+1))},
		{"lease of another peer", frame, refused, both(strict, func(s *scene) { s.pass(s.peer+1, s.tables.Epoch()) })},
		{"lease of the other direction", frame, refused, both(strict, func(s *scene) {
			if s.leaves() {
				s.tables.Arrived(datagramFrom(vteps[s.peer], vni), s.tables.Epoch())
			} else {
				s.mirror.Sent(s.peer, s.tables.Epoch())
			}
		})},
		{"datagram of another network", frame, refused, both(strict, func(s *scene) {
			s.tables.Arrived(datagramFrom(vteps[s.peer], vni+1), s.tables.Epoch())
		})},
		{"revoked lease", frame, refused, both(strict, passes, func(s *scene) { s.tables.Revoke() })},
		{"datagram from before the revocation", frame, refused, both(strict, func(s *scene) {
			before := s.tables.Epoch()
			s.tables.Revoke()
			s.pass(s.peer, before)
		})},
		{"lease from before the filter changed", frame, refused, both(leased, passes, strict)},
		{"another peer's filter has changed", frame, fast, both(strict, passes, func(s *scene) { s.filter(s.peer+1, Leased) })},
		{"old lease that needs no renewal", frame, fast, both(strict, passes, ages, ages)},
		{"lease is due", frame, workersFirst, both(renewed, passes, ages)},
		{"renewed lease", frame, fast, both(renewed, passes, ages, passes)},
		{"metered", frame, workersFirst, filtered(Leased | Metered)},
		{"metered after a datagram", frame, workersFirst, both(filtered(Leased|Metered), passes, passes)},
		{"metered and strict", frame, refused, filtered(Leased | Strict | Metered)},
		{"metered and strict after a datagram", frame, workersFirst, both(filtered(Leased|Strict|Metered), passes)},
		{"metered and renewed", frame, workersFirst, both(filtered(Leased|Strict|Renewed|Metered), passes, ages, passes)},
		{"expired lease", frame, refused, both(renewed, passes, ages, ages)},
	}, everyWay...)
}

// A rule may drop one address of a peer and accept another.
func TestLeaseIsForOneSource(t *testing.T) {
	w, second := newTalking(t), ip("192.0.2.11")
	w.fwd.SetVTEP(0, forward.VTEPAddress{Addr: vteps[0], Path: 1500, Accept: []netip.Addr{vteps[0], second}})
	w.filter(0, Leased)
	w.pass(0, w.tables.Epoch())
	w.expect("with leases", true)
	packet := wrapped(second, locals[false], sources[0], 0, w.arriving[over4.encap():])
	if w.run(w.tables.Arrive, packet) != nil {
		t.Error("forwarded from the second address without a lease")
	}
	w.tables.settleGates()
	w.tables.settleGates()
	w.tables.Arrived(datagramFrom(second, vni), w.tables.Epoch())
	if w.run(w.tables.Arrive, packet) == nil {
		t.Error("not forwarded from the second address with a lease")
	}
}

func TestFilterBySource(t *testing.T) {
	first, second, own, spare := vteps[0], ip("192.0.2.11"), locals[false], ip("192.0.2.12")
	type from = map[netip.Addr]Filter
	leased := func(w *talking) { w.tables.Arrived(datagramFrom(second, vni), w.tables.Epoch()) }
	for name, tt := range map[string]struct {
		from                        from
		closed                      []netip.Addr // for the first source
		then                        func(*talking)
		first, second, firstToSpare bool // forwarded
	}{
		"both are open":               {from{first: 0, second: 0}, nil, nil, true, true, true},
		"the second is strict":        {from{first: 0, second: Leased | Strict}, nil, nil, true, false, true},
		"it has a lease":              {from{first: 0, second: Leased | Strict}, nil, leased, true, true, true},
		"its lease is due":            {from{first: 0, second: Leased | Renewed}, nil, func(w *talking) { leased(w); w.tables.ageLeases() }, true, false, true},
		"it is not listed":            {from{first: 0}, nil, leased, true, false, true},
		"a spare address is closed":   {from{first: 0, second: 0}, []netip.Addr{spare}, nil, true, true, false},
		"an address in use is closed": {from{first: 0, second: 0}, []netip.Addr{own}, nil, false, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTalking(t)
			w.fwd.SetVTEP(0, forward.VTEPAddress{Addr: first, Path: 1500, Accept: []netip.Addr{first, second}})
			r := *w.routes[0]
			r.From, r.Closed = tt.from, map[netip.Addr][]netip.Addr{first: tt.closed}
			w.tables.SetRoutes([]netip.Addr{own, spare}, append([]*Route{&r}, w.routes[1:]...))
			if tt.then != nil {
				tt.then(w)
			}
			for pair, want := range map[[2]netip.Addr]bool{{first, own}: tt.first, {second, own}: tt.second, {first, spare}: tt.firstToSpare} {
				w.tables.settleGates()
				w.tables.settleGates()
				packet := wrapped(pair[0], pair[1], sources[0], 0, w.arriving[over4.encap():])
				if got := w.run(w.tables.Arrive, packet) != nil; got != want {
					t.Errorf("from %v to %v: forwarded is %v", pair[0], pair[1], got)
				}
			}
		})
	}
}

// The lease is granted before Run, so it takes two rounds of aging to remove it.
func TestRunExpiresLeases(t *testing.T) {
	w := newTalking(t)
	w.filter(0, Leased|Renewed)
	w.pass(0, w.tables.Epoch())
	l := &w.tables.leases
	if len(l.entries.has) == 0 {
		t.Fatal("there is no lease")
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	running.Go(func() { w.tables.Run(ctx) })
	linktest.Await(t, "expiry of the leases", func() bool {
		l.mu.RLock()
		defer l.mu.RUnlock()
		return len(l.entries.has) == 0
	})
}

func TestOnlyMembersGetLeases(t *testing.T) {
	w := newTalking(t)
	w.filter(0, Leased)
	w.net.SetMembers([]fdb.VTEPID{0})
	w.tables.Sync()
	now := w.tables.Epoch()
	w.pass(1, now)
	w.tables.Arrived(datagramFrom(vteps[0], vni+1), now)
	w.tables.Arrived(datagramFrom(ip("192.0.2.66"), vni), now)
	if has := w.tables.leases.entries.has; len(has) != 0 {
		t.Errorf("the leases are %v", has)
	}
	batch := datagramFrom(vteps[0], vni)
	if n := testing.AllocsPerRun(100, func() { w.mirror.Sent(0, now); w.tables.Arrived(batch, now) }); n != 0 {
		t.Errorf("%v allocations for datagrams with a lease", n)
	}
	linktest.Must(t, w.mirror.Disable())
	if has := w.tables.leases.entries.has; len(has) != 0 {
		t.Errorf("without the network, the leases are %v", has)
	}
}

// BenchmarkLeased is BenchmarkWrap and BenchmarkUnwrap for a peer with a Filter.
func BenchmarkLeased(b *testing.B) {
	w := newTalking(b)
	w.filter(0, Leased)
	w.pass(0, w.tables.Epoch())
	b.Run("wrap", func(b *testing.B) { measure(b, w.port, w.leaving) })
	b.Run("unwrap", func(b *testing.B) { measure(b, w.tables.Arrive, w.arriving) })
}
