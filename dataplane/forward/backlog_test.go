package forward

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

// newWaiting is newIsolated with a backlog.
func newWaiting(t testing.TB) *world {
	w := newIsolated(t, full)
	opt := Options{Port: header.VXLANPort, Buckets: 16, MaxSegments: 63, Arena: NewArena(), Backlog: NewBacklog()}
	w.egress = NewEgress(w.tables, w.net, w.samples, opt)
	w.ingress = NewIngress(w.tables, &w.stray, w.samples, opt)
	return w
}

func (w *world) backlog() *Backlog { return w.ingress.queue.backlog }

// register says that station n is behind a VTEP, or here.
func (w *world) register(n uint16, at fdb.VTEPID) {
	w.net.Neighbors.Set(frametest.IP4(n), frametest.MAC(n))
	w.net.Neighbors.Set(frametest.IP6(n), frametest.MAC(n))
	w.net.FDB.SetStatic(frametest.MAC(n), at)
}

// arrive runs Ingress.Process, or Retry if there are no buffers, and returns the frames for the TAP.
func (w *world) arrive(now int64, buffers ...Received) [][]byte {
	if len(buffers) > 0 {
		w.ingress.Process(buffers, now)
	} else {
		w.ingress.Retry(w.ingress.Waiting(), now, false)
	}
	var out [][]byte
	for _, d := range w.ingress.Deliveries {
		for i := range d.Items {
			w.ingress.Report(d.Net, &d.Items[i], NotDropped)
			out = append(out, bytes.Join(d.Items[i].Pieces, nil))
		}
	}
	return out
}

// leave is like arrive for Egress. It returns the datagrams and the replies.
func (w *world) leave(now int64, frames ...frame.Frame) (sent, answers [][]byte) {
	if len(frames) > 0 {
		w.egress.Process(frames, now)
	} else {
		w.egress.Retry(w.egress.Waiting(), now, false)
	}
	for i := range w.egress.Sends {
		s := &w.egress.Sends[i]
		sent = append(sent, wire(w.egress, i)...)
		w.egress.Report(s, s.Frames, s.Bytes, NotDropped)
	}
	for _, a := range w.egress.Answers {
		w.egress.ReportAnswer(a, NotDropped)
		answers = append(answers, a)
	}
	return sent, answers
}

// datagram is a UDP datagram from station src to dst, which differs by its port from others.
func datagram(src, dst, port uint16) []byte {
	return frametest.UDP4(frametest.Opts{
		Payload: 10, SrcMAC: frametest.MAC(src), DstMAC: frametest.MAC(dst), Src: frametest.IP4(src), Dst: frametest.IP4(dst), SrcPort: port,
	}).Bytes()
}

// TestFramesWaitForTheirStation delivers frames before their source, its host or their destination is registered. After
// registration they pass in order and are counted.
func TestFramesWaitForTheirStation(t *testing.T) {
	newcomer := netip.MustParseAddr("192.0.2.77")
	for name, c := range map[string]struct {
		from   netip.Addr
		dst    uint16
		before func(*world)
		learn  func(*testing.T, *world)
	}{
		"unknown source": {peerB, here, nil, func(t *testing.T, w *world) { w.register(nobody, w.id(t, peerB)) }},
		"source that was elsewhere": {peerB, here, func(w *world) { w.register(nobody, 0) },
			func(t *testing.T, w *world) { w.register(nobody, w.id(t, peerB)) }},
		"source that was here": {peerB, here, func(w *world) { w.register(nobody, fdb.Local) },
			func(t *testing.T, w *world) { w.register(nobody, w.id(t, peerB)) }},
		"unknown address of the source": {peerB, here, func(w *world) { w.net.FDB.SetStatic(frametest.MAC(nobody), 1) },
			func(t *testing.T, w *world) { w.register(nobody, w.id(t, peerB)) }},
		"unknown host": {newcomer, here, nil, func(t *testing.T, w *world) {
			id := w.tables.AddVTEP(newcomer, 1500)
			w.net.SetMembers([]fdb.VTEPID{w.id(t, peerA), w.id(t, peerB), id})
			w.register(nobody, id)
		}},
		"unknown destination": {peerB, 10, func(w *world) { w.register(nobody, 1) }, func(_ *testing.T, w *world) { w.register(10, fdb.Local) }},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWaiting(t)
			if c.before != nil {
				c.before(w)
			}
			var want [][]byte
			for port := range uint16(5) {
				b := datagram(nobody, c.dst, 1000+port)
				want = append(want, bytes.Clone(b))
				d := encap(testVNI, b)
				if got := w.arrive(1e9, Received{From: c.from, Data: d}); len(got) != 0 {
					t.Fatalf("%d frames arrived from a station that is not known", len(got))
				}
				clear(d) // the receiver's memory is used again
			}
			if !w.backlog().Wanted || w.net.Counters.UnderlayIn.Frames.Load() != 0 {
				t.Error("nobody is to be asked, or the frames are counted already")
			}
			if got := w.arrive(1.5e9); len(got) != 0 || w.ingress.Waiting() != len(want) {
				t.Fatalf("%d frames arrived and %d wait, although nothing has changed", len(got), w.ingress.Waiting())
			}
			c.learn(t, w)
			if got := w.arrive(2e9); !equalFrames(got, want) {
				t.Errorf("%d frames arrived, or not in order; want %d", len(got), len(want))
			}
			w.checkDone(t)
			if n := w.net.Counters.Drops.Sum(); n != 0 {
				t.Errorf("%d frames were dropped", n)
			}
		})
	}
}

func equalFrames(a, b [][]byte) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if !bytes.Equal(a[i], b[i]) {
			return false
		}
	}
	return true
}

// checkDone checks that nothing waits, and that all that came in is accounted for.
func (w *world) checkDone(t *testing.T) {
	t.Helper()
	w.checkLaw(t)
	if b := w.backlog(); b.Len() != 0 || len(b.hosts) != 0 || b.stations != [256]int{} || w.ingress.Waiting()+w.egress.Waiting() != 0 {
		t.Errorf("%d bytes wait, of %d hosts and the stations %v", b.Len(), len(b.hosts), b.stations)
	}
}

// TestFramesThatLieNeverPass checks that waiting frames are dropped if they turn out to be spoofed.
func TestFramesThatLieNeverPass(t *testing.T) {
	w := newWaiting(t)
	w.arrive(1e9, Received{From: peerB, Data: encap(testVNI, datagram(nobody, here, 1))})
	w.register(nobody, w.id(t, peerA)) // and not behind B
	if got := w.arrive(2e9); len(got) != 0 {
		t.Error("a frame arrived from where its source is not")
	}
	if got := w.arrive(1e9 + HoldTime); len(got) != 0 {
		t.Error("a frame arrived from where its source is not")
	}
	w.wantDropped(t, SourceSpoofed, 1)
	w.checkDone(t)
}

// TestTimeOver checks that frames that time out are dropped with their original reason.
func TestTimeOver(t *testing.T) {
	w := newWaiting(t)
	w.arrive(1e9, Received{From: peerB, Data: encap(testVNI, datagram(nobody, here, 1))})
	w.arrive(HoldTime) // a second early
	w.wantNone(t)
	w.arrive(1e9 + HoldTime)
	w.wantDropped(t, SourceMACUnknown, 1)
	w.checkDone(t)

	w = newWaiting(t)
	w.leave(1e9, plain(datagram(here, nobody, 1)))
	w.wantNone(t)
	w.egress.Retry(1, 1e9, true) // its network goes
	w.wantDropped(t, DestinationUnknown, 1)
	w.checkDone(t)
}

func (w *world) wantNone(t *testing.T) {
	t.Helper()
	if n := w.net.Counters.Drops.Sum() + w.stray.Sum(); n != 0 {
		t.Fatalf("%d frames were dropped before their time was over", n)
	}
}

// TestFramesWaitForTheirDestination sends frames and address requests to a station that is not registered yet.
func TestFramesWaitForTheirDestination(t *testing.T) {
	w := newWaiting(t)
	question := func() frame.Frame {
		return plain(frametest.ARPRequest(frametest.MAC(here), frametest.IP4(here), frametest.IP4(nobody)).Bytes())
	}
	h, super := frametest.TCP4(frametest.Opts{
		Payload: 3000, SrcMAC: frametest.MAC(here), DstMAC: frametest.MAC(nobody), Src: frametest.IP4(here), Dst: frametest.IP4(nobody),
	}).Offload(1000)
	sent, answers := w.leave(1e9, question(), plain(datagram(here, nobody, 1)), fromTAP(h, super))
	if len(sent)+len(answers) != 0 || w.egress.Waiting() != 3 || !w.backlog().Wanted {
		t.Fatalf("%d sent, %d answered, %d wait", len(sent), len(answers), w.egress.Waiting())
	}
	w.register(nobody, w.id(t, peerB))
	sent, answers = w.leave(2e9)
	if len(sent) != 4 || len(answers) != 1 {
		t.Errorf("%d sent and %d answered, want 4 and 1", len(sent), len(answers))
	}
	w.checkDone(t)
}

// TestFloodLeavesRoom floods the backlog from a station, a host and unknown hosts. Other senders' frames must still
// fit.
func TestFloodLeavesRoom(t *testing.T) {
	const flood = 2 * backlogSize / heldCost
	from := func(a netip.Addr, mac uint16) Received {
		return Received{From: a, Data: encap(testVNI, datagram(mac, here, 1))}
	}
	for name, c := range map[string]struct {
		flood  func(i int) Received
		honest Received
	}{
		"a station against its host's others": {func(int) Received { return from(peerB, 100) }, from(peerB, 101)},
		"a host against others":               {func(i int) Received { return from(peerB, uint16(100+i)) }, from(peerA, 99)},
		"strangers against a host": {func(i int) Received {
			return from(netip.AddrFrom4([4]byte{203, 0, byte(i >> 8), byte(i)}), uint16(100+i))
		}, from(peerA, 99)},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWaiting(t)
			w.backlog().seed = 1 // with one seed in 256, two stations share a place
			for i := range flood {
				w.arrive(1e9, c.flood(i))
			}
			held := w.ingress.Waiting()
			if w.backlog().Len() > backlogSize || held == 0 || w.net.Counters.Drops.Sum() != uint64(flood-held) {
				t.Fatalf("%d of %d wait, in %d bytes, and %d were dropped", held, flood, w.backlog().Len(), w.net.Counters.Drops.Sum())
			}
			w.arrive(1e9, c.honest)
			if w.ingress.Waiting() != held+1 {
				t.Error("a flood has pushed out somebody else")
			}
			r := c.flood(1)
			if n := testing.AllocsPerRun(100, func() { w.ingress.Process([]Received{r}, 1e9) }); n != 0 {
				t.Errorf("a frame for which there is no room takes %v allocations", n)
			}
			w.arrive(1e9 + HoldTime)
			w.checkDone(t)
		})
	}
}

// BenchmarkFlood receives a flood of frames from unregistered stations.
func BenchmarkFlood(b *testing.B) {
	for name, backlog := range map[string]*Backlog{"dropped at once": nil, "no room to wait": NewBacklog()} {
		b.Run(name, func(b *testing.B) {
			w := newIsolated(b, full)
			w.ingress = NewIngress(w.tables, &w.stray, w.samples, Options{Port: header.VXLANPort, Arena: NewArena(), Backlog: backlog})
			var flood []Received
			for i := range 64 {
				flood = append(flood, Received{From: peerB, Data: encap(testVNI, datagram(uint16(100+i), here, 1))})
			}
			for b.Loop() {
				w.ingress.Process(flood, 1)
			}
			perFrame(b, w.net.Counters.UnderlayIn.Bytes.Load(), w.net.Counters.UnderlayIn.Frames.Load())
		})
	}
}
