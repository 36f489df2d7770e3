package forward

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/overlayd/overlayd/dataplane/frame"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// messages returns frames of one connection with these payload lengths. A receiver does not coalesce them.
func messages(lengths ...int) (frames []frame.Frame) {
	for _, n := range lengths {
		frames = append(frames, plain(frametest.TCP4(frametest.Opts{Payload: n, Flags: header.TCPAck | header.TCPPsh}).Bytes()))
	}
	return frames
}

// Padding is zeros, even in a used buffer. It stays within the path MTU and its own limit.
func TestPaddingOnTheWire(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, path := range []mtu.PathMTU{576, 1500} {
		p := newBatchingPair(t)
		p.a.setPath(t, peerB, path)
		room, total := mtu.MaxFrame(mtu.Sealed(path), mtu.IPv4), 0
		for range 50 {
			sent, padding := p.send(messages(r.Perm(560)[:60]...)...), 0
			for _, f := range sent {
				frametest.Check(t, f.bytes[:f.parsed.End])
				trailer := f.bytes[f.parsed.End:]
				if len(f.bytes) > room || len(bytes.Trim(trailer, "\x00")) > 0 {
					t.Fatalf("a frame of %d bytes, with room for %d, ends in %x", len(f.bytes), room, trailer)
				}
				padding += len(trailer)
			}
			if padding > len(sent)*maxMeanPadding {
				t.Fatalf("%d bytes of padding for %d frames", padding, len(sent))
			}
			total += padding
		}
		if total == 0 {
			t.Error("nothing was padded")
		}
	}
}

// The receiver's TAP and the counters of both hosts show the frames as the station sent them.
func TestPaddingIsRemoved(t *testing.T) {
	p := newBatchingPair(t)
	frames := messages(0, 100, 7, 30, 5)
	frames[4].Buf = append(frames[4].Buf, "a trailer\x00"...)
	trains := p.a.sealed(t, copyBatch(frames)...)[0]
	got := keep(p.b.receive(trains...))
	if len(trains) != 2 || len(got) != len(frames) {
		t.Fatalf("%d frames in %d sends, want %d in 2", len(got), len(trains), len(frames))
	}
	var length uint64
	for i, f := range frames {
		length += uint64(len(f.Bytes()))
		if !bytes.Equal(got[i].content, f.Bytes()) {
			t.Errorf("frame %d:\n got %x\nwant %x", i, got[i].content, f.Bytes())
		}
	}
	a, b := p.a.net.Counters, p.b.net.Counters
	for i, c := range []*Traffic{&a.TAPIn, &a.UnderlayOut, &b.UnderlayIn, &b.TAPOut} {
		if c.Frames.Load() != uint64(len(frames)) || c.Bytes.Load() != length {
			t.Errorf("counter %d has %d frames and %d bytes, want %d and %d", i, c.Frames.Load(), c.Bytes.Load(), len(frames), length)
		}
	}
}

func TestPaddedSendsKeepPeersApart(t *testing.T) {
	p, c := newBatchingPair(t), newSealedWorld(t, peerA)
	agree(t, p.a, peerA, c, peerC, 3)
	mac := frametest.MAC(3)
	p.a.net.FDB.SetStatic(mac, 1)
	frames := messages(1, 2, 3, 4, 5)
	copy(frames[1].Bytes(), mac[:])
	copy(frames[3].Bytes(), mac[:])
	out := p.a.sealed(t, frames...)
	got := [4]int{len(out[0]), len(p.b.receive(out[0]...)), len(out[1]), len(c.receive(out[1]...))}
	if want := [4]int{1, 3, 1, 2}; got != want {
		t.Errorf("sends and frames for the two peers: %v, want %v", got, want)
	}
}

func TestBatchTCPAllocatesNothing(t *testing.T) {
	p := newBatchingPair(t)
	n := p.sharePort()
	frames := p.requests(n)
	allocations := testing.AllocsPerRun(20, func() {
		p.a.egress.Process(frames, p.now)
		p.a.egress.Seal()
	})
	if allocations != 0 {
		t.Errorf("%v allocations a batch", allocations)
	}
}

// newPlainBatcher is newWorld with Options.BatchTCP. MAC(2) is behind its first peer.
func newPlainBatcher(t *testing.T, peers ...netip.Addr) *world {
	w := newWorld(t, full, peers...)
	w.net.FDB.SetStatic(frametest.MAC(2), 0)
	opt := w.egress.opt
	opt.BatchTCP = true
	w.egress = NewEgress(w.tables, w.net, w.samples, opt)
	return w
}

func (w *world) setBatches(t *testing.T, peer netip.Addr, agreed bool) {
	id := w.id(t, peer)
	a := w.tables.VTEP(id).VTEPAddress
	a.Batches = agreed
	w.tables.SetVTEP(id, a)
}

// converse sends the nth message of each of 12 connections from a, and lets peerB acknowledge them. It returns the datagrams,
// and their source ports by send.
func converse(t *testing.T, a *world, n int) (datagrams [][]byte, buckets []int) {
	var requests []frame.Frame
	var acks []Received
	for c := range 12 {
		port, length := uint16(1000+c), 40+c
		requests = append(requests, plain(frametest.TCP4(frametest.Opts{SrcPort: port, Seq: uint32(n * length), Payload: length}).Bytes()))
		acks = append(acks, train(peerB, encap(testVNI, frametest.TCP4(frametest.Opts{
			SrcMAC: frametest.MAC(2), DstMAC: frametest.MAC(1), Src: frametest.IP4(2), Dst: frametest.IP4(1),
			SrcPort: 80, DstPort: port, Ack: uint32((n + 1) * length),
		}).Bytes())))
	}
	datagrams = a.send(t, requests...)
	for _, s := range a.egress.Sends {
		buckets = append(buckets, s.Bucket)
	}
	a.receive(acks...)
	return datagrams, buckets
}

// Before and after the agreement, a peer gets the same sends as from a host that knows no batches. Another peer's agreement does
// not count.
func TestPlainBatchesNeedTheAgreement(t *testing.T) {
	a, old := newPlainBatcher(t, peerB, peerC), newWorld(t, full, peerB, peerC)
	old.net.FDB.SetStatic(frametest.MAC(2), 0)
	a.setBatches(t, peerC, true)
	n := 0
	for _, agreed := range []bool{false, true, false} {
		a.setBatches(t, peerB, agreed)
		for round := range shareAfter + 2 {
			got, gotBuckets := converse(t, a, n)
			want, wantBuckets := converse(t, old, n)
			same := reflect.DeepEqual(got, want) && reflect.DeepEqual(gotBuckets, wantBuckets)
			if !agreed && !same {
				t.Fatalf("message %d: ports %v, want %v; datagrams\n%x\nwant\n%x", n, gotBuckets, wantBuckets, got, want)
			}
			if agreed && round > shareAfter && len(gotBuckets) != 1 {
				t.Fatalf("message %d: %d sends, want 1", n, len(gotBuckets))
			}
			n++
		}
	}
	a.checkLaw(t)
}

// A flood also reaches members that take no batches, so it keeps the port of its flow.
func TestPlainFloodsKeepTheirPorts(t *testing.T) {
	a := newPlainBatcher(t, peerB, peerC)
	a.setBatches(t, peerB, true)
	_, own := converse(t, newPlainBatcher(t, peerB), 0)
	for n := range shareAfter + 1 {
		converse(t, a, n)
	}
	converse(t, a, shareAfter) // after a retransmission, a connection cannot leave the shared port
	a.net.FDB.Delete(frametest.MAC(2))
	_, flooded := converse(t, a, shareAfter+1)
	if got, want := slices.Compact(flooded), slices.Compact(own); !slices.Equal(got, want) {
		t.Errorf("ports %v, want %v", got, want)
	}
}

// Only a peer that has agreed pads its frames. The trailers of other peers' frames are passed on.
func TestPlainPaddingIsRemovedByAgreement(t *testing.T) {
	a := newPlainBatcher(t, peerB)
	a.setBatches(t, peerB, true)
	frames := messages(0, 100, 7)
	batch := train(peerA, a.send(t, copyBatch(frames)...)...)
	for _, agreed := range []bool{false, true} {
		b := newWorld(t, full, peerA)
		b.setBatches(t, peerA, agreed)
		got := keep(b.receive(batch))
		if len(got) != len(frames) {
			t.Fatalf("%d frames, want %d", len(got), len(frames))
		}
		for i, f := range frames {
			want := f.Bytes()
			if !agreed {
				want = slices.Concat(want, make([]byte, len(frames[1].Bytes())-len(want)))
			}
			if !bytes.Equal(got[i].content, want) {
				t.Errorf("agreed %v, frame %d:\n got %x\nwant %x", agreed, i, got[i].content, want)
			}
		}
	}
}
