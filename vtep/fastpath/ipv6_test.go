package fastpath

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/gopacket/layers"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/frametest"
)

var here6, there6 = netip.MustParseAddr("2001:db8:1:2:3:4:5:1"), netip.MustParseAddr("2001:db8:6:7:8:9:a:2")

// Places in a packet that is wrapped in IPv6.
const udp6At, vxlan6At = udpAt + longer6, vxlanAt + longer6

// carry6 wraps a frame in IPv6 without a UDP checksum, by an independent encoder.
func carry6(frame []byte, from, to netip.Addr, class uint8) []byte {
	b := frametest.Ethernet(addr.MAC{}, addr.MAC{2, 0, 0, 0, 0, 1}).
		IPv6(from, to, func(l *layers.IPv6) { l.TrafficClass, l.HopLimit, l.FlowLabel = class, ttl, 0 }).
		UDP(source, port).Data(carry(frame)[vxlanAt:]).Bytes()
	b[udp6At+6], b[udp6At+7] = 0, 0
	return b
}

// await6 adds an entry for frames like this one from there6 to here6.
func (r *rig) await6(frame []byte) {
	r.t.Helper()
	r.must(r.SetLocals([]netip.Addr{here4, here6}))
	k, ok := r.Arriving(there6, here6, carry(frame)[vxlanAt:])
	if outer, local := k.Addresses(); !ok || outer != there6 || local != here6 {
		r.t.Fatalf("a key from %v to %v, %v", outer, local, ok)
	}
	r.must(r.SetArrive(k, r.slot(), Target{Device: 1}, roomy))
}

func TestWrapAndUnwrapOverIPv6(t *testing.T) {
	r, w := newRig(t), way()
	w.Local, w.Peer = here6, there6
	for ecn, payload := range []int{0, 1, 100, 1300} {
		for _, s := range plain(frametest.Opts{Payload: payload, TOS: 0xb8 | uint8(ecn)}) {
			r.keep(s.frame, s.from, w, roomy)
			out := r.leaves(s.frame, 0)
			if err := out.sent(carry6(s.frame, here6, there6, uint8(ecn))); err != nil {
				t.Errorf("wrapping %s: %v", s.name, err)
			}
			r.await6(s.frame)
			in := r.arrives(carry6(s.frame, there6, here6, 0xe4|uint8(ecn)), 0)
			if err := in.sent(s.frame); err != nil {
				t.Errorf("unwrapping %s: %v", s.name, err)
			}
		}
	}
}

// A packet that differs from its entry in one bit goes to userspace, which opens the gate that the packet has closed.
func TestArrivesOtherwiseOverIPv6(t *testing.T) {
	r := newRig(t)
	frame := frametest.TCP4(frametest.Opts{Payload: 50}).Bytes()
	r.await6(frame)
	// By the place of the changed byte: whether the packet still comes to our socket.
	ours := map[int]bool{ipAt: false, ipAt + 1: true, ipAt + 5: true, ipAt + 6: false, udp6At + 3: false, udp6At + 5: true, vxlan6At + 6: true}
	for i := range 32 {
		ours[ipAt+8+i] = i < 16
	}
	for at, counted := range ours {
		b := carry6(frame, there6, here6, 0)
		b[at] ^= 0x10
		got := r.arrives(b, 0)
		if got.verdict != tcxNext || same(got.packet, b) != nil || (len(got.slow) == 1) != counted {
			t.Errorf("byte %d: verdict %d, counted %v", at, got.verdict, got.slow)
		}
		if counted {
			r.ArrivedDone(netip.AddrFrom16([16]byte(b[ipAt+8:])), source, b[vxlan6At:])
		}
		if gate, is := closed(&r.arriveGates); is {
			t.Fatalf("byte %d: gate %d stays closed", at, gate)
		}
	}
	r.await(frame, frametest.IP4(1), roomy)
	b := carry6(frame, netip.MustParseAddr("::"+there4.String()), netip.MustParseAddr("::"+here4.String()), 0)
	got := r.arrives(b, 0)
	if err := got.untouched(b, nil); err != nil {
		t.Errorf("IPv4 addresses in an IPv6 header: %v", err)
	}
}

// Hosts talk over IPv6 by entries alone, also where the kernel has to segment the wrapped superframes.
func TestHostsOverIPv6(t *testing.T) {
	for _, offloaded := range []bool{true, false} {
		for name, kinds := range map[string][]kind{"TAP and sandbox": {plainTAP, sandboxed}, "containers": {contained, contained}, "kernel": {plainTAP, kernels}} {
			t.Run(fmt.Sprintf("%s, offload %v", name, offloaded), func(t *testing.T) {
				h := newHostsAt(t, here6, here6.Next(), kinds...)
				for _, x := range h {
					x.enter(t)
					offload(t, "eth0", offloaded, "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation", "tx-checksum-ip-generic")
				}
				settle(t, h[here])
				talk(t, h)
				if _, bytes, lost := h[here].counted(); bytes < 4*stream || lost != 0 {
					t.Errorf("counted %d bytes, %d frames lost", bytes, lost)
				}
			})
		}
	}
}
