package forward

import (
	"bytes"
	"math/rand/v2"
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
