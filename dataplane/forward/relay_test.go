package forward

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	ft "github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

// Two nodes share the outside address of a NAT router. peerA is a relay, peerB another node, and peerC a static peer.
var (
	home, neighbor     = addr.Placeholder(1), addr.Placeholder(2)
	router             = netip.MustParseAddr("203.0.113.7")
	homeAt, neighborAt = netip.AddrPortFrom(router, 4789), netip.AddrPortFrom(router, 40000)
)

func newCluster(t testing.TB) *world {
	w := newWorld(t, full, peerA, peerB, peerC, home, neighbor)
	behindNAT := func(at netip.AddrPort) VTEPAddress {
		return VTEPAddress{Addr: router, Path: 1500, Shared: true, AcceptPorts: []netip.AddrPort{at}, Node: true, Splits: true}
	}
	w.tables.SetVTEPs(map[fdb.VTEPID]VTEPAddress{
		w.id(t, peerA):    {Addr: peerA, Path: 1500, Node: true, Relay: true},
		w.id(t, peerB):    {Addr: peerB, Path: 1500, Node: true},
		w.id(t, home):     behindNAT(homeAt),
		w.id(t, neighbor): behindNAT(neighborAt),
	})
	return w
}

func from(at netip.AddrPort, datagrams ...[]byte) Received {
	r := train(at.Addr(), datagrams...)
	r.Port = at.Port()
	return r
}

func toRelay(node netip.Addr, b []byte) []byte {
	h := make([]byte, header.RelayLen)
	header.Relay(h).EncodeTo(node)
	return append(h, b...)
}

func fromRelay(node netip.Addr, b []byte) []byte {
	h := make([]byte, header.RelayLen)
	header.Relay(h).EncodeFrom(node)
	return append(h, b...)
}

var (
	aFrame    = ft.UDP4(ft.Opts{Payload: 100}).Bytes()
	aSender   = header.Ethernet(aFrame).Src()
	aDatagram = encap(testVNI, aFrame)
)

func TestWhoHasSentIt(t *testing.T) {
	for name, c := range map[string]struct {
		r      Received
		sender netip.Addr
		reason DropReason
	}{
		"a node behind NAT":             {r: from(homeAt, aDatagram), sender: home},
		"another behind that router":    {r: from(neighborAt, aDatagram), sender: neighbor},
		"any other host there":          {r: from(netip.AddrPortFrom(router, 40001), aDatagram), reason: VTEPUnknown},
		"through a relay":               {r: train(peerA, fromRelay(home, aDatagram)), sender: home},
		"through a node":                {r: train(peerB, fromRelay(home, aDatagram)), reason: RelayRefused},
		"through a stranger":            {r: train(router, fromRelay(home, aDatagram)), reason: RelayRefused},
		"a static peer through a relay": {r: train(peerA, fromRelay(peerC, aDatagram)), reason: VTEPUnknown},
		"through two relays":            {r: train(peerA, fromRelay(peerA, fromRelay(home, aDatagram))), reason: VXLANBadFlags},
	} {
		t.Run(name, func(t *testing.T) {
			w := newCluster(t)
			w.receive(from(neighborAt, probeDatagram(72))) // the previous source must not stick
			items := w.receive(from(homeAt, probeDatagram(72)), c.r)
			if c.reason != NotDropped {
				w.wantDropped(t, c.reason, 1)
				return
			}
			if id, _ := w.net.FDB.Lookup(aSender); len(items) != 1 || id != w.id(t, c.sender) {
				t.Errorf("%d frames, from VTEP %d", len(items), id)
			}
		})
	}
}

// A relay cannot make one node's frames pass as another's, also not by the shortcut for trains.
func TestRelayedFramesKeepTheirSender(t *testing.T) {
	w := newCluster(t)
	w.net.FDB.SetStatic(aSender, w.id(t, home))
	w.receive(train(peerA, fromRelay(home, aDatagram), fromRelay(home, aDatagram), fromRelay(neighbor, aDatagram), aDatagram))
	w.wantDropped(t, SourceSpoofed, 2)
}

func TestRelayedProbeNamesBothNodes(t *testing.T) {
	w := newCluster(t)
	idle := addr.Placeholder(9) // it is in no network here
	w.receive(train(peerA, fromRelay(idle, probeDatagram(72))), from(neighborAt, probeDatagram(72)))
	got := w.ingress.Probes
	if len(got) != 2 || got[0].Remote != idle || got[0].Relay != peerA || got[1].Remote != router || got[1].Port != neighborAt.Port() {
		t.Errorf("%+v", got)
	}
}

func TestRelayForwardsOnlyBetweenNodes(t *testing.T) {
	for name, c := range map[string]struct {
		r      Received
		off    bool
		reason DropReason
	}{
		"between nodes":        {r: from(homeAt, toRelay(peerB, aDatagram), toRelay(peerB, aDatagram))},
		"this is no relay":     {r: from(homeAt, toRelay(peerB, aDatagram)), off: true, reason: RelayRefused},
		"from a stranger":      {r: train(router, toRelay(peerB, aDatagram)), reason: RelayRefused},
		"from a static peer":   {r: train(peerC, toRelay(peerB, aDatagram)), reason: RelayRefused},
		"to a static peer":     {r: from(homeAt, toRelay(peerC, aDatagram)), reason: RelayRefused},
		"to any other address": {r: from(homeAt, toRelay(router, aDatagram)), reason: RelayRefused},
		"back to the sender":   {r: from(homeAt, toRelay(home, aDatagram)), reason: RelayRefused},
		"by another relay":     {r: from(homeAt, toRelay(neighbor, aDatagram)), reason: RelayNoPath},
	} {
		t.Run(name, func(t *testing.T) {
			w := newCluster(t)
			w.tables.SetRelaying(!c.off)
			w.tables.SetVTEP(w.id(t, neighbor), VTEPAddress{Addr: peerA, Path: 1480, Shared: true, Relayed: true, Node: true})
			items, in := w.receive(c.r), w.ingress
			if c.reason != NotDropped {
				if w.wantDropped(t, c.reason, 1); len(in.Relays) > 0 {
					t.Errorf("it forwards %+v", in.Relays)
				}
				return
			}
			want := fromRelay(home, aDatagram)
			one := len(in.Relays) == 1 && in.Relays[0].VTEP == w.id(t, peerB) && in.Relays[0].Frames == 2
			if len(items) > 0 || !one || !slices.EqualFunc(in.RelayPieces, [][]byte{want, want}, bytes.Equal) {
				t.Fatalf("%d frames are delivered here, and it forwards %+v", len(items), in.Relays)
			}
			in.ReportRelayed(&in.Relays[0], 2, NotDropped)
			if datagrams, size := w.tables.Relayed(); datagrams != 2 || int(size) != 2*len(want) {
				t.Errorf("it has counted %d datagrams and %d bytes", datagrams, size)
			}
		})
	}
}

// A relay cannot read an encrypted frame. It takes the frames for unicast while their destination probes through it.
func TestRelayedBroadcastLeavesItsReceiverIdle(t *testing.T) {
	w := newCluster(t)
	w.tables.SetRelaying(true)
	relay := func(at time.Duration, r Received) {
		w.ingress.Process([]Received{r}, int64(at))
		w.ingress.ReportRelayed(&w.ingress.Relays[0], 1, NotDropped)
	}
	wantUnicast := func(at time.Duration, want uint64) {
		t.Helper()
		relay(at, from(homeAt, toRelay(peerB, aDatagram)))
		if got := w.ingress.view.vteps[w.id(t, peerB)].Unicast(); got != want {
			t.Errorf("at %v, %d frames count as unicast, want %d", at, got, want)
		}
	}
	wantUnicast(time.Second, 0)
	relay(2*time.Second, train(peerB, toRelay(home, probeDatagram(72))))
	wantUnicast(3*time.Second, 1)
	wantUnicast(time.Minute, 1)
}

// pieces splits a datagram as a sender does.
func pieces(id uint32, count int, b []byte) (all [][]byte) {
	for i := range count {
		p := make(header.Piece, header.PieceLen)
		p.Encode(id, i, count, len(b))
		start, end := p.Span()
		all = append(all, append(p, b[start:end]...))
	}
	return all
}

func TestReassembly(t *testing.T) {
	w := newCluster(t)
	p := pieces(7, 3, aDatagram)
	// They come in any order, by any path, and twice. Another node uses the same ID.
	items := w.receive(from(homeAt, p[2]), from(neighborAt, p[1]), train(peerA, fromRelay(home, p[0])), from(homeAt, p[2]))
	if len(items) > 0 {
		t.Fatal("an incomplete datagram is delivered")
	}
	items = w.receive(from(homeAt, p[1]))
	if len(items) != 1 || !bytes.Equal(bytes.Join(items[0].Pieces, nil), aFrame) {
		t.Fatalf("delivered: %+v", items)
	}
	w.tables.ExpirePieces(2e9, &w.stray, w.samples)
	if n := w.dropped(PieceMissing); n != 0 {
		t.Errorf("%d datagrams have expired early", n)
	}
	w.tables.ExpirePieces(2e9+partialTimeout, &w.stray, w.samples)
	w.wantDropped(t, PieceMissing, 1)
}

func TestReassemblyIsBounded(t *testing.T) {
	w := newCluster(t)
	for id := range uint32(maxPartial + 5) {
		w.receive(from(homeAt, pieces(id, 2, aDatagram)[0]))
	}
	if w.wantDropped(t, PieceMissing, 5); len(w.tables.pieces.partial) != maxPartial {
		t.Errorf("it holds %d datagrams", len(w.tables.pieces.partial))
	}

	w = newCluster(t)
	w.receive(train(peerC, pieces(1, 2, aDatagram)[0]), train(router, pieces(1, 2, aDatagram)[0]))
	w.wantDropped(t, VTEPUnknown, 2)
}

func TestWhatIsSplit(t *testing.T) {
	udp := func(size int) []byte { return ft.UDP6(ft.Opts{Payload: size - 48}).Bytes() }
	for name, c := range map[string]struct {
		path      VTEPAddress
		frame     []byte
		datagrams int
		toldMTU   int
	}{
		"the minimum of IPv6":    {VTEPAddress{Path: 1280, Splits: true}, udp(1280), 1, 0},
		"more than that":         {VTEPAddress{Path: 1280, Splits: true}, udp(1281), 0, 1280},
		"to an older release":    {VTEPAddress{Path: 1340}, udp(1291), 0, 1290},
		"the header of a relay":  {VTEPAddress{Path: 1480, Splits: true, Relayed: true}, udp(1450), 1, 0},
		"more than that header":  {VTEPAddress{Path: 1400, Splits: true, Relayed: true}, udp(1371), 0, 1370},
		"TCP is segmented again": {VTEPAddress{Path: 1280, Splits: true}, ft.TCP4(ft.Opts{Payload: 1220}).Bytes(), 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newCluster(t)
			c.path.Addr = peerB
			w.tables.SetVTEP(w.id(t, peerB), c.path)
			w.net.FDB.SetStatic(header.Ethernet(c.frame).Dst(), w.id(t, peerB))
			if sent := w.send(t, plain(c.frame)); len(sent) != c.datagrams {
				t.Errorf("%d datagrams, want %d", len(sent), c.datagrams)
			}
			if c.toldMTU != 0 {
				toldTo(t, w.egress.Answers, c.frame, c.toldMTU+50)
			}
		})
	}
}

// FuzzRelayAndPieces feeds two datagrams from any of the sources to a relay.
func FuzzRelayAndPieces(f *testing.F) {
	p := pieces(1, 2, aDatagram)
	f.Add(uint8(0), p[0], p[1])
	f.Add(uint8(1), fromRelay(home, p[0]), fromRelay(home, p[1]))
	f.Add(uint8(0), toRelay(peerB, aDatagram), toRelay(peerB, probeDatagram(72)))
	f.Add(uint8(2), toRelay(home, p[0]), fromRelay(home, aDatagram))
	f.Fuzz(func(t *testing.T, source uint8, a, b []byte) {
		at := []netip.AddrPort{homeAt, netip.AddrPortFrom(peerA, 1), netip.AddrPortFrom(router, 1)}[source%3]
		w := newCluster(t)
		w.tables.SetRelaying(true)
		items := w.receive(from(at, a), from(at, b))
		if stranger := source%3 == 2; stranger && len(items)+len(w.ingress.Relays)+len(w.tables.pieces.partial) > 0 {
			t.Error("a stranger's datagram has had an effect")
		}
		w.checkLaw(t)
	})
}
