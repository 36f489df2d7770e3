package forward

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// newSealedWorld is newWorld with a sealed network.
func newSealedWorld(t testing.TB, peers ...netip.Addr) *world {
	t.Helper()
	w := newWorld(t, full, peers...)
	w.net.Sealed = true
	w.net.SetMTU(1418)
	opt := Options{Port: header.VXLANPort, Buckets: 16, MaxSegments: 63, Arena: NewArena(), Sealer: NewSealer(1)}
	w.egress = NewEgress(w.tables, w.net, w.samples, opt)
	return w
}

// agree gives the host at a a key for what it sends to b.
func agree(t testing.TB, from *world, a netip.Addr, to *world, b netip.Addr, index uint32) {
	t.Helper()
	k := seal.Key{Index: index, Secret: [seal.SecretLen]byte{1, byte(index)}}
	o, err := seal.NewOpening(k)
	if err != nil || !to.tables.OpenWith(to.id(t, a), o) {
		t.Fatalf("the key was not taken: %v", err)
	}
	s, err := seal.NewSealing(k, 2)
	if err != nil {
		t.Fatal(err)
	}
	from.tables.SealWith(from.id(t, b), s)
}

// sealed runs frames through an encrypted network's Egress and returns the datagrams by VTEP.
func (w *world) sealed(t interface{ Errorf(string, ...any) }, frames ...frame.Frame) map[fdb.VTEPID][]Received {
	w.egress.Process(frames, 1e9)
	if len(w.egress.Sends)+len(w.egress.Pieces) > 0 {
		t.Errorf("%d sends are in the clear", len(w.egress.Sends))
	}
	for _, b := range w.egress.Answers {
		w.egress.ReportAnswer(b, NotDropped)
	}
	return w.seal(t)
}

// seal encrypts the pending sends and returns the datagrams by VTEP.
func (w *world) seal(t interface{ Errorf(string, ...any) }) map[fdb.VTEPID][]Received {
	out := map[fdb.VTEPID][]Received{}
	for w.egress.Seal() {
		for i := range w.egress.Sends {
			s := &w.egress.Sends[i]
			d := wire(w.egress, i)
			total := 0
			for j, b := range d {
				total += len(b)
				if len(b) != s.Size && (j != len(d)-1 || len(b) > s.Size) || len(d) != s.Frames {
					t.Errorf("datagram %d of %d has %d bytes, the send says %d and %d", j, len(d), len(b), s.Frames, s.Size)
				}
			}
			if total > maxSend {
				t.Errorf("a send has %d bytes", total)
			}
			out[s.VTEP] = append(out[s.VTEP], train(peerA, d...))
			w.egress.Report(s, s.Frames, s.Bytes, NotDropped)
		}
	}
	return out
}

// An encrypted network forwards like an unencrypted one whose path MTU is smaller by the overhead, and leaks no
// plaintext.
//
//test:norace
func TestSealedIsPlainInside(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		batch := rapid.SliceOfN(rapid.Custom(anyFrame), 1, 8).Draw(rt, "frames")
		a, b, c := newSealedWorld(t, peerB, peerC), newSealedWorld(t, peerA), newSealedWorld(t, peerA)
		agree(t, a, peerA, b, peerB, 1)
		agree(t, a, peerA, c, peerC, 2)
		pa, pb, pc := newWorld(t, full, peerB, peerC), newWorld(t, full, peerA), newWorld(t, full, peerA)
		for _, w := range []*world{pa, pb, pc} {
			w.net.SetMTU(1418)
			for id := range w.tables.VTEPs() {
				w.tables.SetPath(fdb.VTEPID(id), 1500-mtu.SealLen)
			}
		}
		for _, w := range []*world{a, pa} {
			w.net.FDB.SetStatic(frametest.MAC(2), w.id(t, peerB))
			w.net.FDB.SetStatic(frametest.MAC(3), w.id(t, peerC))
		}
		plainly := map[fdb.VTEPID][]Received{}
		pa.egress.Process(copyBatch(batch), 1e9)
		for i := range pa.egress.Sends {
			s := &pa.egress.Sends[i]
			plainly[s.VTEP] = append(plainly[s.VTEP], train(peerA, wire(pa.egress, i)...))
			pa.egress.Report(s, s.Frames, s.Bytes, NotDropped)
		}
		sealed := a.sealed(rt, copyBatch(batch)...)
		for id, worlds := range map[fdb.VTEPID][2]*world{0: {b, pb}, 1: {c, pc}} {
			for _, r := range sealed[id] {
				for d := range slices.Chunk(r.Data, cmp.Or(r.Stride, len(r.Data))) {
					if !seal.Is(d) {
						rt.Fatalf("on the wire: %.99x", d)
					}
				}
			}
			got, want := keep(worlds[0].receive(sealed[id]...)), keep(worlds[1].receive(plainly[id]...))
			if !slices.EqualFunc(got, want, func(a, b delivered) bool {
				return a.offload == b.offload && a.frames == b.frames && bytes.Equal(a.content, b.content)
			}) {
				rt.Errorf("VTEP %d: %d items, want %d, or others", id, len(got), len(want))
			}
			worlds[0].checkLaw(rt)
		}
		a.checkLaw(rt)
		for r := range NumReasons {
			if a.dropped(r) != pa.dropped(r) || b.dropped(r) != pb.dropped(r) {
				rt.Errorf("%v: %d and %d dropped, want %d and %d", r, a.dropped(r), b.dropped(r), pa.dropped(r), pb.dropped(r))
			}
		}
	})
}

func TestOverhead(t *testing.T) {
	if mtu.SealLen != seal.Overhead {
		t.Errorf("sealing adds %d bytes, and paths are thought to lose %d", seal.Overhead, mtu.SealLen)
	}
}

func udpFrame(payload int) frame.Frame {
	return plain(frametest.UDP4(frametest.Opts{Payload: payload}).Bytes())
}

func TestSealedWithoutKey(t *testing.T) {
	a := newSealedWorld(t, peerB)
	if out := a.sealed(t, udpFrame(10)); len(out) != 0 {
		t.Errorf("sent without a key: %v", out)
	}
	a.wantDropped(t, SealNoKey, 1)
	a.checkLaw(t)
	b := newSealedWorld(t, peerA)
	agree(t, a, peerA, b, peerB, 1)
	if out := a.sealed(t, udpFrame(10)); len(out[0]) != 1 {
		t.Error("not sent with a key")
	}
	a.tables.SealWith(0, nil)
	if out := a.sealed(t, udpFrame(10)); len(out) != 0 {
		t.Errorf("sent after the key was taken away: %v", out)
	}
	a.wantDropped(t, SealNoKey, 2)
	a.checkLaw(t)
}

// A frame for one VTEP waits for its key, as two hosts agree on keys only when both have stations.
func TestSealedWaitsForKey(t *testing.T) {
	for _, comes := range []bool{false, true} {
		a, b := newSealedWorld(t, peerB), newSealedWorld(t, peerA)
		a.net.FDB.SetStatic(frametest.MAC(2), 0)
		opt := a.egress.opt
		opt.Backlog = NewBacklog()
		a.egress = NewEgress(a.tables, a.net, a.samples, opt)
		h, f := frametest.TCP4(frametest.Opts{Payload: 3000}).Offload(1000)
		if out := a.sealed(t, udpFrame(10), fromTAP(h, f)); len(out) != 0 || a.egress.Waiting() != 2 || opt.Backlog.Wanted {
			t.Fatalf("%d frames wait for a key", a.egress.Waiting())
		}
		if comes {
			agree(t, a, peerA, b, peerB, 1)
		}
		n := 0
		a.egress.Retry(2, 1e9+HoldTime/2, !comes)
		for a.egress.Seal() {
			for i := range a.egress.Sends {
				s := &a.egress.Sends[i]
				n += s.Frames
				a.egress.Report(s, s.Frames, s.Bytes, NotDropped)
			}
		}
		if want := map[bool]int{false: 0, true: 4}[comes]; n != want || a.egress.Waiting() != 0 || int(a.dropped(SealNoKey)) != 4-want {
			t.Errorf("the key comes: %v: %d frames were sent, want %d, and %d dropped", comes, n, want, a.dropped(SealNoKey))
		}
		a.checkLaw(t)
	}
}

// A flooded frame goes at once to those that have a key, and to each other member when that has one, but to nobody twice.
func TestSealedFloodWaitsForKeys(t *testing.T) {
	for name, keys := range map[string]int{"none has a key": 0, "one has": 1, "both have": 2} {
		for _, comes := range []bool{true, false} {
			a, b, c := newSealedWorld(t, peerB, peerC), newSealedWorld(t, peerA), newSealedWorld(t, peerA)
			opt := a.egress.opt
			opt.Backlog = NewBacklog()
			a.egress = NewEgress(a.tables, a.net, a.samples, opt)
			next := 0
			agreed := func(n int) {
				for ; next < n; next++ {
					agree(t, a, peerA, []*world{b, c}[next], []netip.Addr{peerB, peerC}[next], uint32(next+1))
				}
			}
			agreed(keys)
			var got [2]int
			count := func(out map[fdb.VTEPID][]Received) {
				for id, all := range out {
					got[id] += len(all)
				}
			}
			h, f := frametest.TCP4(frametest.Opts{DstMAC: addr.Broadcast, Payload: 3000}).Offload(1000)
			count(a.sealed(t, plain(frametest.UDP4(frametest.Opts{DstMAC: addr.Broadcast, Payload: 10}).Bytes()), fromTAP(h, f)))
			if want := [2]int{2 * min(keys, 1), 2 * (keys / 2)}; got != want {
				t.Errorf("%s: %v sends at once, want %v", name, got, want)
			}
			a.checkLaw(t)
			again := func(last bool) {
				a.egress.Retry(a.egress.Waiting(), 1e9+HoldTime/2, last)
				count(a.seal(t))
				a.checkLaw(t)
			}
			again(false)
			if comes {
				agreed(1)
				again(false)
				agreed(2)
				again(false)
			}
			again(true)
			want, drops := [2]int{2, 2}, 0
			if !comes {
				want = [2]int{2 * min(keys, 1), 2 * (keys / 2)}
				drops = map[int]int{0: 4, 1: 4, 2: 0}[keys] // of frames that went nowhere, as one each
			}
			if got != want || int(a.dropped(SealNoKey)) != drops || a.egress.Waiting() != 0 || opt.Backlog.Len() != 0 {
				t.Errorf("%s, keys come: %v: %v sends, want %v; %d dropped, want %d; %d wait", name, comes, got, want, a.dropped(SealNoKey), drops, a.egress.Waiting())
			}
		}
	}
}

// Unencrypted datagrams are dropped before learning, even inside an encrypted train.
func TestSealMissing(t *testing.T) {
	a, b := newSealedWorld(t, peerB), newSealedWorld(t, peerA)
	agree(t, a, peerA, b, peerB, 1)
	clear := encap(testVNI, frametest.UDP4(frametest.Opts{SrcMAC: frametest.MAC(9), Payload: 100 + mtu.SealLen}).Bytes())
	if items := b.receive(train(peerA, clear)); len(items) != 0 {
		t.Error("a plain datagram was taken")
	}
	if _, ok := b.net.FDB.Lookup(frametest.MAC(9)); ok {
		t.Error("learned from a plain datagram")
	}
	b.wantDropped(t, SealMissing, 1)

	// The next segment of the same flow, not sealed, at the end of a train of sealed ones.
	segment := func(seq uint32, payload int) frame.Frame {
		return plain(frametest.TCP4(frametest.Opts{Payload: payload, Seq: seq}).Bytes())
	}
	out := a.sealed(t, segment(0, 500), segment(500, 500))[0]
	forged := encap(testVNI, frametest.TCP4(frametest.Opts{Payload: 500, Seq: 1000}).Bytes())
	n := out[0].Stride
	if items := keep(b.receive(train(peerA, out[0].Data[:n], out[0].Data[n:], forged))); len(items) != 1 || items[0].frames != 2 {
		t.Errorf("of a train with two sealed datagrams and a plain one came %d items, the first of %d frames", len(items), items[0].frames)
	}
	b.wantDropped(t, SealMissing, 2)
	b.checkLaw(t)

	plainNet := newWorld(t, full, peerA)
	agree(t, a, peerA, plainNet, peerB, 7)
	if items := plainNet.receive(a.sealed(t, udpFrame(10))[0]...); len(items) != 0 {
		t.Error("a plain network took a sealed datagram")
	}
	plainNet.wantDropped(t, SealUnexpected, 1)
	plainNet.checkLaw(t)
}

// Datagrams that are reflected, redirected, replayed, modified or given another host's key index are dropped without
// learning.
func TestSealedElsewhere(t *testing.T) {
	a, b, c := newSealedWorld(t, peerB, peerC), newSealedWorld(t, peerA, peerC), newSealedWorld(t, peerA, peerB)
	agree(t, a, peerA, b, peerB, 1)
	agree(t, b, peerB, a, peerA, 2)
	agree(t, c, peerC, b, peerB, 3)
	take := func() Received { return a.sealed(t, udpFrame(100))[0][0] }
	clone := func(r Received) Received { r.Data = bytes.Clone(r.Data); return r }

	a.tables.SealWith(1, nil) // so that floods go to b alone
	r := take()
	keys := []UnknownKey{{peerA, 1}}
	for name, w := range map[string]*world{"its sender": a, "a third host": c} {
		before := w.dropped(SealUnknown)
		if items := w.receive(clone(r), clone(r)); len(items) != 0 || w.dropped(SealUnknown) != before+2 || !slices.Equal(w.ingress.UnknownKeys, keys) {
			t.Errorf("%s took it, or does not say that it has no such key: %v", name, w.ingress.UnknownKeys)
		}
	}
	other := clone(r)
	other.Data[7] = 3
	b.receive(other)
	b.wantDropped(t, SealForged, 1)
	if _, ok := b.net.FDB.Lookup(frametest.MAC(1)); ok {
		t.Error("learned from a forged datagram")
	}
	if items := b.receive(clone(r)); len(items) != 1 {
		t.Error("the datagram itself was not taken")
	}
	if items := b.receive(clone(r)); len(items) != 0 || b.dropped(SealReplayed) != 1 {
		t.Error("the datagram was taken twice")
	}
	// The sender follows from the key, wherever the datagram comes from.
	r = take()
	r.From = netip.MustParseAddr("198.51.100.77")
	if items := b.receive(r); len(items) != 1 {
		t.Error("a datagram was not taken for its outer address")
	}
	if id, _ := b.net.FDB.Lookup(frametest.MAC(1)); id != b.id(t, peerA) {
		t.Errorf("its station was learned behind VTEP %d", id)
	}
	b.checkLaw(t)
}

// A datagram appended to another member's train is attributed by its own key.
func TestSealedTrainOfTwo(t *testing.T) {
	a, b, c := newSealedWorld(t, peerB), newSealedWorld(t, peerA, peerC), newSealedWorld(t, peerB)
	agree(t, a, peerA, b, peerB, 1)
	agree(t, c, peerC, b, peerB, 3)
	b.net.FDB.SetStatic(frametest.MAC(1), b.id(t, peerA))
	segment := func(seq uint32) frame.Frame {
		return plain(frametest.TCP4(frametest.Opts{Payload: 500, Seq: seq}).Bytes())
	}
	first, second := a.sealed(t, segment(0))[0][0], c.sealed(t, segment(500))[0][0]
	if items := keep(b.receive(train(peerA, first.Data, second.Data))); len(items) != 1 || items[0].frames != 1 {
		t.Errorf("%d items, or the segment of another host among them", len(items))
	}
	b.wantDropped(t, SourceSpoofed, 1)
	b.checkLaw(t)
}

// The fast path gets no pair of a sealed network, and no superframe is sent whole.
func TestSealedStaysInUserspace(t *testing.T) {
	a := newSealedWorld(t, peerB)
	a.net.FDB.SetStatic(frametest.MAC(2), 0)
	p := Pair{Src: frametest.MAC(1), Dst: frametest.MAC(2), From: frametest.IP4(1)}
	back := Pair{Src: frametest.MAC(2), Dst: frametest.MAC(1), From: frametest.IP4(2)}
	may := func() (int, int) {
		n := 0
		if _, ok := a.tables.Leave(a.net, p); ok {
			n++
		}
		if _, ok := a.tables.Arrive(testVNI, peerB, back); ok {
			n++
		}
		h, f := frametest.TCP4(frametest.Opts{Payload: 9000}).Offload(1000)
		a.egress.Whole = []int{65536}
		a.egress.Process([]frame.Frame{fromTAP(h, f)}, 1)
		sends := a.egress.Sends
		if a.net.Sealed {
			sends = a.egress.clear.sends
		}
		whole := 0
		for i := range sends {
			if sends[i].Whole {
				whole++
			}
		}
		return n, whole
	}
	if pairs, whole := may(); pairs != 0 || whole != 0 {
		t.Errorf("%d pairs may take the fast path, %d superframes go whole", pairs, whole)
	}
	// Control: an unencrypted network does use both.
	a.net.Sealed = false
	a.egress = NewEgress(a.tables, a.net, a.samples, a.egress.opt)
	if pairs, whole := may(); pairs != 2 || whole != 1 {
		t.Errorf("plain: %d pairs may take the fast path, %d superframes go whole", pairs, whole)
	}
}

// A datagram that waits for a registration is delivered later, unless its key was removed.
func TestSealedWaits(t *testing.T) {
	for _, forgotten := range []bool{false, true} {
		a, b := newSealedWorld(t, peerB), newSealedWorld(t, peerA)
		agree(t, a, peerA, b, peerB, 1)
		b.net.Isolate = true
		b.net.FDB.SetStatic(frametest.MAC(2), fdb.Local)
		opt := b.ingress.opt
		opt.Backlog = NewBacklog()
		b.ingress = NewIngress(b.tables, &b.stray, b.samples, opt)
		if items := b.receive(a.sealed(t, udpFrame(10))[0]...); len(items) != 0 || b.ingress.Waiting() != 1 {
			t.Fatal("the datagram does not wait")
		}
		b.net.FDB.SetStatic(frametest.MAC(1), b.id(t, peerA))
		b.net.Neighbors.Set(frametest.IP4(1), frametest.MAC(1))
		if forgotten {
			b.tables.CloseKeys(1)
		}
		b.ingress.Retry(1, 2e9, false)
		if got, want := len(b.ingress.Deliveries), map[bool]int{false: 1, true: 0}[forgotten]; got != want || b.ingress.Waiting() != 0 {
			t.Errorf("key forgotten: %v: %d deliveries, want %d", forgotten, got, want)
		}
	}
}

func TestSealedAllocatesNothing(t *testing.T) {
	for name, make := range batches() {
		t.Run(name, func(t *testing.T) {
			a, b := newSealedWorld(t, peerB), newSealedWorld(t, peerA)
			agree(t, a, peerA, b, peerB, 1)
			a.setPath(t, peerB, 1500+mtu.SealLen) // for which these batches are made
			a.net.FDB.SetStatic(frametest.MAC(2), 0)
			batch := make()
			pristine := copyBatch(batch)
			received, whole := [1]Received{}, []byte(nil)
			run := func() {
				for i := range batch {
					copy(batch[i].Buf, pristine[i].Buf)
				}
				a.egress.Process(batch, 1)
				for a.egress.Seal() {
					for i := range a.egress.Sends {
						s := &a.egress.Sends[i]
						a.egress.Report(s, s.Frames, s.Bytes, NotDropped)
						whole = whole[:0]
						for _, p := range a.egress.Pieces[s.First:s.End] {
							whole = append(whole, p...)
						}
						received[0] = Received{From: peerA, Data: whole}
						if s.Frames > 1 {
							received[0].Stride = s.Size
						}
						b.ingress.Process(received[:], 1)
					}
				}
			}
			for range 3 {
				run() // Egress has two sets of slices, which take turns
			}
			if n := testing.AllocsPerRun(50, run); n != 0 {
				t.Errorf("%v allocations a batch", n)
			}
		})
	}
}

func BenchmarkSealed(b *testing.B) {
	for _, sealed := range []bool{false, true} {
		b.Run(map[bool]string{false: "plain", true: "sealed"}[sealed], func(b *testing.B) {
			x := newWorld(b, full, peerB)
			if sealed {
				x = newSealedWorld(b, peerB)
				agree(b, x, peerA, newSealedWorld(b, peerA), peerB, 1)
			}
			x.net.FDB.SetStatic(frametest.MAC(2), 0)
			h, f := frametest.TCP4(frametest.Opts{Payload: 44 * 1366}).Offload(1366)
			batch := []frame.Frame{fromTAP(h, f)}
			b.SetBytes(44 * 1366)
			for b.Loop() {
				x.egress.Process(batch, 1)
				for x.egress.Seal() {
				}
			}
		})
	}
}
