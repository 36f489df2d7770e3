package forward

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

func TestVTEPsChangeInBatches(t *testing.T) {
	tables := NewTables()
	tables.AddVTEP(peerB, 1500)
	ids := tables.AddVTEPs([]netip.Addr{peerA, peerB, peerC, peerA}, func(netip.Addr) mtu.PathMTU { return 1400 })
	if want := []fdb.VTEPID{1, 0, 2, 1}; !slices.Equal(ids, want) {
		t.Fatalf("the IDs are %v, want %v", ids, want)
	}
	before := tables.view.Load().vteps
	tables.SetVTEPs(map[fdb.VTEPID]VTEPAddress{1: {Addr: peerA, Path: 1300}, 2: {Addr: peerC, Path: 1200}, fdb.Local: {}})
	for id, want := range []mtu.PathMTU{1500, 1300, 1200} {
		if got := tables.VTEP(fdb.VTEPID(id)).Path; got != want {
			t.Errorf("VTEP %d has the path MTU %d, want %d", id, got, want)
		}
	}
	if before[1].Path != 1400 {
		t.Error("a view that a worker may hold has changed")
	}
}

func TestOnlyUnicastMakesAPeerBusy(t *testing.T) {
	w := newWorld(t, full, peerB, peerC)
	w.net.FDB.SetStatic(frametest.MAC(2), 0)
	w.leave(1e9, udpFrame(10), plain(frametest.UDP4(frametest.Opts{DstMAC: addr.Broadcast}).Bytes()))
	b, c := w.tables.VTEP(0), w.tables.VTEP(1)
	if b.Sent() != 2 || c.Sent() != 1 || b.Unicast() != 1 || c.Unicast() != 0 {
		t.Errorf("%d and %d frames were sent, of which %d and %d are unicast", b.Sent(), c.Sent(), b.Unicast(), c.Unicast())
	}
}

func TestOnlyUnicastCountsAsHeardUnicast(t *testing.T) {
	w := newWorld(t, full, peerB, peerC)
	broadcast := frametest.UDP4(frametest.Opts{DstMAC: addr.Broadcast}).Bytes()
	unicast := frametest.UDP4(frametest.Opts{}).Bytes()
	w.receive(train(peerB, encap(w.net.VNI, broadcast)), train(peerC, encap(w.net.VNI, unicast)))
	b, c := w.tables.VTEP(0), w.tables.VTEP(1)
	if b.Heard() == 0 || b.HeardUnicast() != 0 || c.HeardUnicast() != c.Heard() {
		t.Errorf("heard at %d and %d, and unicast at %d and %d", b.Heard(), c.Heard(), b.HeardUnicast(), c.HeardUnicast())
	}
	w.tables.CountArrived(&Fate{Net: w.net}, Pair{}, 1, 100, 5e9)
	if got := b.HeardUnicast(); got != 5e9 {
		t.Errorf("the fast path's frame was heard at %d", got)
	}
}

// A container that starts must not make its host negotiate a key with every other.
func TestFramesThatAskForKeys(t *testing.T) {
	mac, ip4, ip6 := frametest.MAC(here), frametest.IP4(here), frametest.IP6(here)
	allRouters := netip.MustParseAddr("ff02::2")
	solicitation := frametest.Ethernet(addr.MAC{0x33, 0x33, 0, 0, 0, 2}, mac).IPv6(linkLocal(here), allRouters)
	for name, c := range map[string]struct {
		frame []byte
		want  [2]bool // for peerA and peerB
	}{
		"unicast":             {datagram(here, behindB, 1), [2]bool{false, true}},
		"broadcast":           {frametest.UDP4(frametest.Opts{SrcMAC: mac, Src: ip4, DstMAC: addr.Broadcast}).Bytes(), [2]bool{true, true}},
		"gratuitous ARP":      {frametest.ARPRequest(mac, ip4, ip4).Bytes(), [2]bool{}},
		"duplicate detection": {frametest.NeighborSol(mac, netip.IPv6Unspecified(), ip6).Bytes(), [2]bool{}},
		"router solicitation": {solicitation.ICMPv6(header.ICMPv6RouterSol, 0).Payload(4).Bytes(), [2]bool{}},
	} {
		w := newIsolated(t, full)
		w.net.Sealed = true
		opt := Options{Port: header.VXLANPort, Buckets: 16, MaxSegments: 63, Arena: NewArena(), Sealer: NewSealer(1), Backlog: NewBacklog()}
		w.egress = NewEgress(w.tables, w.net, w.samples, opt)
		w.sealed(t, plain(c.frame))
		a, b := w.tables.VTEP(w.id(t, peerA)), w.tables.VTEP(w.id(t, peerB))
		got := [2]bool{a.TakeKeyWanted(), b.TakeKeyWanted()}
		if got != c.want || opt.Backlog.KeyWanted != c.want[1] || b.TakeKeyWanted() {
			t.Errorf("%s: keys are wanted: %v, want %v", name, got, c.want)
		}
		if dropped := w.dropped(SealNoKey); dropped > 0 {
			t.Errorf("%s: %d frames count as lost", name, dropped)
		}
	}
}
