package pathmtu

import (
	"net/netip"
	"testing"
	"time"
)

// The peers join at different times, so their probes begin out of phase.
//
//test:norace
func TestIdleProbesAreBatched(t *testing.T) {
	for _, count := range []int{FewPeers, FewPeers + 1} {
		w := newWorld(t, 1)
		hub := w.host(1500, addrA)
		var peers []Peer
		for i := range count {
			address := netip.AddrFrom4([4]byte{203, 0, 113, byte(100 + i)})
			w.join(addrA, address, path{mtu: 1500, delay: ms})
			w.host(1500, address).setPeers(peerAt(addrA))
			peers = append(peers, peerAt(address))
			hub.setPeers(peers...)
			w.run(370 * ms)
		}
		w.run(2 * time.Minute)

		instants := map[int64]bool{}
		for _, p := range hub.prober.engine.peers.order {
			last := p.chosen.search.lastSmall
			instants[last.Round(100*ms).UnixMilli()] = true
			if age := w.now.Sub(last); age > p.chosen.search.pace.stretched(idleSmall)+time.Second {
				t.Errorf("with %d peers, the last probe to %v is %v old", count, p.address, age)
			}
		}
		batched := len(instants) <= int(idleSmall/batchEvery)
		if want := count <= FewPeers; batched != want {
			t.Errorf("the probes to %d peers left at %d instants; want batches: %v", count, len(instants), want)
		}
	}
}
