package forward

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
)

var ipKinds = map[string]func(frametest.Opts) *frametest.Builder{
	"TCP4": frametest.TCP4, "TCP6": frametest.TCP6, "UDP4": frametest.UDP4, "UDP6": frametest.UDP6,
}

// A congested packet with ECN is marked in all its segments. One without loses its last segment and no other.
func TestEgressSignalsCongestion(t *testing.T) {
	const size = 1000
	for name, build := range ipKinds {
		for _, segments := range []int{1, 2, 10} {
			for ecn := range uint8(4) {
				t.Run(fmt.Sprint(name, " segments ", segments, " ECN ", ecn), func(t *testing.T) {
					w := newWorld(t, full, peerA)
					w.net.FDB.SetStatic(frametest.MAC(3), w.id(t, peerA))
					b := build(frametest.Opts{DstMAC: frametest.MAC(3), TOS: ecn, Payload: segments*size - 500})
					f := plain(b.Bytes())
					if segments > 1 {
						f = fromTAP(b.Offload(size))
					}
					want, wantECN, marked := segments, uint8(header.ECNCE), segments
					if ecn == header.ECNNotECT {
						want, wantECN, marked = segments-1, ecn, 0
					}
					f.Congested = true
					got := w.send(t, f)
					if n := w.net.Counters.ECNMarked.Load(); len(got) != want || n != uint64(marked) {
						t.Fatalf("%d datagrams and %d marks, want %d and %d", len(got), n, want, marked)
					}
					sent := 0
					for _, d := range got {
						frametest.Check(t, d[header.VXLANLen:])
						if inner, outer := ecnOf(d[header.VXLANLen:]), w.egress.Sends[0].TOS; inner != wantECN || outer != wantECN {
							t.Errorf("inner ECN %d and outer %d, want %d", inner, outer, wantECN)
						}
						sent += len(d) - header.VXLANLen
					}
					if counted := w.net.Counters.UnderlayOut.Bytes.Load(); counted != uint64(sent) {
						t.Errorf("counted %d bytes, sent %d", counted, sent)
					}
					if want < segments {
						w.wantDropped(t, QueueDelay, 1)
					}
					w.checkLaw(t)
				})
			}
		}
	}
}

// A congested train signals in its first valid frame only.
func TestIngressSignalsCongestion(t *testing.T) {
	for name, build := range ipKinds {
		for _, ecn := range []uint8{header.ECNNotECT, header.ECNECT0} {
			t.Run(fmt.Sprint(name, " ECN ", ecn), func(t *testing.T) {
				w := newWorld(t, Offload{}, peerA)
				d := encap(testVNI, build(frametest.Opts{TOS: ecn, Payload: 100}).Bytes())
				r := train(peerA, d, d, d)
				r.Congested = true
				var got []byte
				for _, it := range w.receive(r, train(peerA, d)) {
					frametest.Check(t, it.Pieces[0])
					got = append(got, ecnOf(it.Pieces[0]))
				}
				want := []byte{header.ECNCE, ecn, ecn, ecn}
				if ecn == header.ECNNotECT {
					want = want[1:]
					w.wantDropped(t, QueueDelay, 1)
				}
				if !bytes.Equal(got, want) {
					t.Errorf("delivered frames with ECN %v, want %v", got, want)
				}
				w.checkLaw(t)
			})
		}
	}
}

func TestCongestionSparesARP(t *testing.T) {
	w := newWorld(t, full, peerA)
	question := frametest.ARPRequest(frametest.MAC(1), frametest.IP4(1), frametest.IP4(3)).Bytes()
	if got := w.receive(Received{From: peerA, Data: encap(testVNI, question), Congested: true}); len(got) != 1 {
		t.Errorf("delivered %d frames, want 1", len(got))
	}
}
