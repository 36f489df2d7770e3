package pathmtu

import (
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

// startB starts a new process at addrB, which probes addrA.
func startB(w *world, keys probe.Keys, batches bool) *host {
	if old := w.hosts[addrB]; old != nil {
		old.setPeers()
	}
	b := w.host(1500, addrB)
	b.prober.cfg.Batches = func() bool { return batches }
	b.prober.SetKeys(keys, addrB)
	b.setPeers(peerAt(addrA))
	return b
}

// Host a sends batches only while both ends say that they take them.
func TestBatchesFollowBothEnds(t *testing.T) {
	secret, err := probe.NewKeys([][]byte{make([]byte, probe.KeyLen)})
	if err != nil {
		t.Fatal(err)
	}
	for name, keys := range map[string]probe.Keys{"static": {}, "cluster": secret} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, 1)
			w.join(addrA, addrB, path{mtu: 1500, delay: time.Millisecond})
			a, takes := w.host(1500, addrA), false
			a.prober.cfg.Batches = func() bool { return takes }
			a.prober.SetKeys(keys, addrA)
			a.stream[addrB] = true
			a.setPeers(peerAt(addrB))
			becomes := func(after string, want bool, within time.Duration) {
				t.Helper()
				is := func(want bool) func() bool { return func() bool { return a.told[addrB].Batches == want } }
				_, reached := w.runUntil(within, is(want))
				_, left := w.runUntil(time.Minute, is(!want))
				if !reached || left {
					t.Fatalf("after %s: batches became %v in time: %v; changed again: %v", after, want, reached, left)
				}
			}
			startB(w, keys, true)
			becomes("the start, with a fast path here", false, 0)
			takes = true
			becomes("the loss of the fast path here", true, time.Second)
			startB(w, keys, false)
			becomes("the peer's restart with a fast path, or as an older release", false, 2*time.Millisecond)
			b := startB(w, keys, true)
			becomes("the peer's restart without a fast path", true, 2*time.Millisecond)
			b.kernel = true
			w.drop = func(payload []byte, _ int) bool {
				m, _ := keys.Parse(payload)
				return m.Type == probe.Probe && m.Sender == addrB
			}
			becomes("the peer's replacement by a kernel device", false, 5*time.Second)
			b.kernel = false
			becomes("answers without probes", false, 0)
			if a.told[addrB].State != StateReachable {
				t.Errorf("the peer is %v", a.told[addrB].State)
			}
		})
	}
}

// Anybody can make the probes of a static network. They do not start batches to a VTEP that answers none.
func TestNoBatchesWithoutAnswers(t *testing.T) {
	w, a, b, _, _ := two(t, 1, 1500, addrA, addrB, path{mtu: 1500, delay: time.Millisecond})
	a.prober.cfg.Batches = func() bool { return true }
	b.setPeers()
	b.kernel = true
	says := probe.Keys{}.Append(nil, probe.Message{Type: probe.Probe, Size: 100, Batches: true}, 0)
	w.deliver(addrB, addrA, says, 100)
	if _, began := w.runUntil(time.Minute, func() bool { return a.told[addrB].Batches }); began {
		t.Errorf("batches to a silent peer: %+v", a.told[addrB])
	}
}
