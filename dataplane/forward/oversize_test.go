package forward

import (
	"bytes"
	"testing"

	"github.com/overlayd/overlayd/dataplane/fdb"
	ft "github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/gro"
)

const narrowPath, narrowMTU = 1400, 1350

// narrowWorld is a host with the station 2, whose bridge has a smaller MTU than that of peerA.
func narrowWorld(t *testing.T, tap Offload) *world {
	w := newWorld(t, tap, peerA)
	w.net.Bridged = true
	w.net.SetMTU(narrowMTU)
	w.net.FDB.SetStatic(ft.MAC(2), fdb.Local)
	return w
}

func framesOf(items []gro.Item) (frames [][]byte) {
	for _, item := range items {
		frames = append(frames, bytes.Join(item.Pieces, nil))
	}
	return frames
}

func TestFragmentsToTheBridge(t *testing.T) {
	o := ft.Opts{Payload: 1400, Fragmentable: true}
	_, partial := ft.UDP4(o).Offload(0)
	for name, c := range map[string]struct{ sent, want []byte }{
		"UDP":              {ft.UDP4(o).Bytes(), ft.UDP4(o).Bytes()},
		"partial checksum": {partial, ft.UDP4(o).Bytes()},
		"echo":             {ft.Ping4(o).Bytes(), ft.Ping4(o).Bytes()},
	} {
		w := narrowWorld(t, full)
		fragments := framesOf(w.receive(train(peerA, encap(testVNI, c.sent))))
		if len(fragments) != 2 || len(fragments[0]) > 14+narrowMTU {
			t.Fatalf("%s: got %d frames, want two fragments that fit", name, len(fragments))
		}
		if whole, err := ft.Reassemble(fragments); err != nil || !bytes.Equal(whole, c.want) {
			t.Errorf("%s: the fragments give another packet: %v", name, err)
		}
		w.checkLaw(t)
	}
}

func TestRemoteSenderIsTold(t *testing.T) {
	o := ft.Opts{Payload: 1400}
	for name, b := range map[string]*ft.Builder{"UDP": ft.UDP4(o), "UDP IPv6": ft.UDP6(o), "echo": ft.Ping4(o), "echo IPv6": ft.Ping6(o)} {
		t.Run(name, func(t *testing.T) {
			w := narrowWorld(t, full)
			if items := w.receive(train(peerA, encap(testVNI, b.Bytes()))); len(items) > 0 {
				t.Fatalf("%d frames are delivered", len(items))
			}
			w.wantDropped(t, ExceedsPathMTU, 1)
			var errors [][]byte
			for _, r := range w.ingress.ICMPErrors {
				for _, datagram := range w.send(t, r.Frame) {
					_, f, _ := ft.Datagram(datagram)
					errors = append(errors, f)
				}
			}
			toldTo(t, errors, b.Bytes(), narrowPath)
			w.checkLaw(t)
		})
	}
}

func TestSuperframeForNarrowBridge(t *testing.T) {
	for name, c := range map[string]struct {
		tap            Offload
		fragmentable   bool
		writes, errors int
	}{
		"the TAP takes it": {full, false, 1, 0},
		"split, with DF":   {Offload{}, false, 0, 1},
		"split, without":   {Offload{}, true, 2 + 2 + 1, 0},
	} {
		w := narrowWorld(t, c.tap)
		_, f := ft.UDP4(ft.Opts{Payload: 3000, Fragmentable: c.fragmentable}).Offload(1400)
		items := w.receive(Received{From: peerA, Data: encap(testVNI, f), Segment: 1400})
		if len(items) != c.writes || len(w.ingress.ICMPErrors) != c.errors {
			t.Errorf("%s: %d writes and %d errors, want %d and %d", name, len(items), len(w.ingress.ICMPErrors), c.writes, c.errors)
		}
		w.checkLaw(t)
	}
}

func TestOversizeWithoutError(t *testing.T) {
	const fitting = narrowMTU + 4 - 20 - 8 // the kernel's bridge leaves room for a tag
	for name, c := range map[string]struct {
		o       ft.Opts
		bridged bool
		writes  int
	}{
		"the bridge carries it":       {ft.Opts{Payload: fitting}, true, 1},
		"a TAP alone takes any frame": {ft.Opts{Payload: 1400}, false, 1},
		"flooded":                     {ft.Opts{Payload: fitting + 1, DstMAC: ft.MAC(9)}, true, 0},
	} {
		w := narrowWorld(t, full)
		w.net.Bridged = c.bridged
		if items := w.receive(train(peerA, encap(testVNI, ft.UDP4(c.o).Bytes()))); len(items) != c.writes || len(w.ingress.ICMPErrors) > 0 {
			t.Errorf("%s: %d writes and %d errors, want %d and none", name, len(items), len(w.ingress.ICMPErrors), c.writes)
		}
		w.checkLaw(t)
	}
}

func TestErrorsForRemoteSendersAreLimited(t *testing.T) {
	const burst, sent = int(errorDepth / errorInterval), 150
	w, errors := narrowWorld(t, full), 0
	for range sent {
		w.receive(train(peerA, encap(testVNI, ft.UDP4(ft.Opts{Payload: 1400}).Bytes())))
		errors += len(w.ingress.ICMPErrors)
	}
	if limited := w.net.Counters.ICMPLimited.Load(); errors != burst || limited != uint64(sent-burst) {
		t.Errorf("%d errors are sent and %d suppressed, want %d and %d", errors, limited, burst, sent-burst)
	}
}
