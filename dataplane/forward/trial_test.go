package forward

import (
	"bytes"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/mtu"
)

// TestTrialAgrees compares dry runs with real forwarding for random frames, and checks that they have no side effects.
//
//test:norace
func TestTrialAgrees(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a, b := newWorld(t, full, peerB, peerC), newWorld(t, full, peerA)
		if rapid.Bool().Draw(rt, "isolated") {
			a.net.Isolate, b.net.Isolate = true, true
			a.net.FDB.SetStatic(frametest.MAC(1), fdb.Local)
			b.net.FDB.SetStatic(frametest.MAC(1), b.id(t, peerA))
			b.net.FDB.SetStatic(frametest.MAC(2), fdb.Local)
			for _, n := range []*Network{a.net, b.net} {
				n.Neighbors.Set(frametest.IP4(1), frametest.MAC(1))
			}
		}
		a.net.FDB.SetStatic(frametest.MAC(2), a.id(t, peerB))
		a.net.Neighbors.Set(frametest.IP4(3), frametest.MAC(3))
		b.net.FDB.SetStatic(frametest.MAC(3), b.tables.AddVTEP(peerC, 1500))
		a.setPath(t, peerB, rapid.SampledFrom([]mtu.PathMTU{1500, 1400, 576}).Draw(rt, "path"))
		f := anyFrame(rt)
		f.Offload = header.VirtioNet{}
		if len(f.Bytes()) > 9000 {
			rt.Skip("no single frame")
		}

		tried := a.tables.TryLeave(a.net, f.Bytes(), header.VXLANPort)
		if n := a.net.Counters.TAPIn.Frames.Load() + a.net.Counters.Drops.Sum(); n != 0 || len(a.samples.After(0)) != 0 {
			rt.Fatalf("trying counts %d frames, and leaves samples %v", n, a.samples.After(0))
		}
		sent := a.send(t, f)
		if got := a.samples.reason(); got != tried.Reason {
			rt.Fatalf("tried: %v, done: %v", tried.Reason, got)
		}
		if (len(a.egress.Answers) > 0) != (tried.Answer != nil) || len(tried.Answer) > 0 && !bytes.Equal(tried.Answer, a.egress.Answers[0]) {
			rt.Fatalf("tried: answer %x, done: %x", tried.Answer, a.egress.Answers)
		}
		if len(tried.Datagrams) > len(sent) || len(sent) > 0 && len(tried.Datagrams) == 0 {
			rt.Fatalf("tried: %d datagrams, done: %d", len(tried.Datagrams), len(sent))
		}
		for i, d := range tried.Datagrams {
			if !bytes.Equal(d, sent[i]) {
				rt.Fatalf("datagram %d: tried %x, done %x", i, d, sent[i])
			}
			from := rapid.SampledFrom([]int{0, 0, 0, 1}).Draw(rt, "from")
			outer := [...]Received{{From: peerA, Data: d}, {From: peerC, Data: d}}[from]
			known := b.net.FDB.Len()
			tried := b.tables.TryArrive(outer.From, d, false, header.VXLANPort)
			if b.net.FDB.Len() != known || b.net.Counters.UnderlayIn.Frames.Load() != uint64(i) {
				rt.Fatal("trying has learned or counted something")
			}
			b.samples = NewSamples(4)
			b.ingress.samples = b.samples
			b.receive(outer)
			if got := b.samples.reason(); got != tried.Reason {
				rt.Fatalf("datagram %d from %v: tried %v, done %v", i, outer.From, tried.Reason, got)
			}
		}
	})
}

// TestTrialHasAll fails when a field of Network is added that privateCopy does not know.
func TestTrialHasAll(t *testing.T) {
	known := map[string]bool{"Limit": true, "Changed": true, "Counters": true, "errors": true} // which are its own
	for _, f := range []string{"Name", "VNI", "Learning", "Isolate", "AllowNested", "Sealed", "Bridged", "TAP", "LocalMAC", "GatewayMAC", "Subnets", "FDB", "Neighbors", "members", "mtu", "mss", "permits"} {
		known[f] = true
	}
	for f := range reflect.TypeFor[Network]().Fields() {
		if !known[f.Name] {
			t.Errorf("Tables.privateCopy does not copy %s", f.Name)
		}
	}
}

// TestTrialSealed checks that a dry run on an encrypted network needs keys but consumes no nonces.
func TestTrialSealed(t *testing.T) {
	a, b := newSealedWorld(t, peerB), newSealedWorld(t, peerA)
	a.net.FDB.SetStatic(frametest.MAC(2), a.id(t, peerB))
	f := frametest.UDP4(frametest.Opts{SrcMAC: frametest.MAC(1), DstMAC: frametest.MAC(2), Payload: 20}).Bytes()
	if got := a.tables.TryLeave(a.net, f, header.VXLANPort); got.Reason != SealNoKey {
		t.Errorf("without a key: %v", got.Reason)
	}
	agree(t, a, peerA, b, peerB, 1)
	got := a.tables.TryLeave(a.net, f, header.VXLANPort)
	if got.Reason != NotDropped || !got.Sealed || len(got.Datagrams) != 1 {
		t.Fatalf("with a key: %+v", got)
	}
	for sealed, want := range map[bool]DropReason{true: NotDropped, false: SealMissing} {
		if got := b.tables.TryArrive(peerA, got.Datagrams[0], sealed, header.VXLANPort); got.Reason != want {
			t.Errorf("sealed: %v: %v, want %v", sealed, got.Reason, want)
		}
	}
	if got := b.tables.TryArrive(peerC, got.Datagrams[0], true, header.VXLANPort); got.Reason != SealUnknown {
		t.Errorf("from a host without a key: %v", got.Reason)
	}
}
