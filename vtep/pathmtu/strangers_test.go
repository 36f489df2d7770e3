package pathmtu

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// Unknown sources can neither fill the queue nor exhaust the acknowledgements for peers.
func TestStrangersDoNotKeepPeersOut(t *testing.T) {
	keys := secretKeys(t, "k")
	w, x, _, _ := floating(t, 1, path{mtu: 1400, delay: 10 * ms}, path{mtu: 1400, delay: 10 * ms})
	packets := overhear(t, w, keys)
	w.run(25 * time.Second)
	var small heard
	for _, h := range *packets {
		if h.to == addrA && h.message.Type == probe.Probe && h.size == 100 {
			small = h
		}
	}
	w.tap = nil
	// Overfill the queue before the peer's probe arrives.
	for range 2 * maxQueued {
		x.prober.Receive(addrA, stranger, small.payload, 100)
	}
	for range 100 {
		x.prober.Receive(addrA, addrB, small.payload, 100)
	}
	before := x.prober.Counters()
	x.wake()
	c := x.prober.Counters()
	if n := c.QueueLosses - before.QueueLosses; n != 2*maxQueued-maxQueued/strangersPart {
		t.Errorf("%d were lost", n)
	}
	// Exhaust the rate limit before the peer's probe arrives.
	for range 10 {
		for range maxQueued / strangersPart {
			x.prober.Receive(addrA, stranger, small.payload, 100)
		}
		x.wake()
	}
	limited := x.prober.Counters().AcksLimited
	if limited == 0 {
		t.Error("strangers are answered without limit")
	}
	for range 100 {
		x.prober.Receive(addrA, addrB, small.payload, 100)
	}
	x.wake()
	if n := x.prober.Counters().AcksLimited - limited; n != 0 {
		t.Errorf("%d probes of the peer were not answered", n)
	}
}

// A node that advertises another node's address is not mistaken for it.
func TestClaimedAddressIsNotAccepted(t *testing.T) {
	w, x, _, _ := floating(t, 1, path{mtu: 1500, delay: 10 * ms}, path{mtu: 1500, delay: 30 * ms})
	addrC := netip.MustParseAddr("192.0.2.3")
	w.join(addrA, addrC, path{mtu: 1500, delay: ms})
	z := w.host(1500, addrC)
	z.prober.SetKeys(secretKeys(t, "k"), addrC)
	z.setPeers(peerAt(addrA))
	x.setPeers(peerAt(addrB, floatB), peerAt(addrC, floatB))
	w.run(5 * time.Second)
	if got := x.told[addrC].Accept; !slices.Equal(got, []netip.Addr{addrC}) {
		t.Errorf("of the node that claims it: %v", got)
	}
	if got := x.told[addrB].Accept; !slices.Equal(got, []netip.Addr{addrB, floatB}) {
		t.Errorf("of the node that has it: %v", got)
	}
	// When it answers there itself, it is its own.
	w.hosts[floatB] = z
	w.paths[pair{addrC, floatA}] = w.paths[pair{addrB, floatA}]
	w.inside[floatB] = addrC
	w.run(time.Minute)
	if got := x.told[addrC].Accept; !slices.Contains(got, floatB) {
		t.Errorf("of the node that has it now: %v", got)
	}
	if c := statusOf(x.prober.Status()[0].Candidates, floatB); c.State != StateLost || c.Why != "another node answers at this address now" {
		t.Errorf("of the node that had it: %+v", c)
	}
}

// Only peers may request trains or a new key.
func TestInvite(t *testing.T) {
	w, x, y, _ := floating(t, 1, path{mtu: 1500, delay: 10 * ms}, path{mtu: 1500, delay: 10 * ms})
	w.run(time.Second)
	y.prober.Invite(addrB, addrA, 7)
	y.prober.Invite(addrB, stranger, 8)
	y.wake()
	w.run(time.Second)
	if !slices.Equal(x.invited, []uint64{7}) || len(y.invited) > 0 {
		t.Errorf("invited were %v and %v", x.invited, y.invited)
	}
	y.prober.Rekey(addrB, addrA, 0xfedcba98)
	y.prober.Rekey(addrB, stranger, 8)
	y.wake()
	w.run(time.Second)
	if !slices.Equal(x.rekeyed, []uint32{0xfedcba98}) || len(y.rekeyed) > 0 {
		t.Errorf("asked for a key were %v and %v", x.rekeyed, y.rekeyed)
	}
	invitation := secretKeys(t, "k").Append(nil, probe.Message{Type: probe.Trains, Nonce: 9, Sender: addrB}, 0)
	x.prober.Receive(addrA, stranger, invitation, 100)
	x.wake()
	if len(x.invited) != 1 {
		t.Errorf("a stranger invites: %v", x.invited)
	}
	withdrawal := secretKeys(t, "k").Append(nil, probe.Message{Type: probe.Withdrawal, Nonce: 7, Sender: addrB}, 0)
	x.prober.Receive(addrA, stranger, withdrawal, 100)
	x.wake()
	if len(x.invited) != 1 {
		t.Error("a stranger has withdrawn the invitation of a peer")
	}
	y.prober.Withdraw(addrB, addrA, 7)
	y.wake()
	w.run(time.Second)
	if len(x.invited) != 0 {
		t.Errorf("invited after the withdrawal: %v", x.invited)
	}
}
