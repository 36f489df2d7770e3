package pathmtu

import (
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/probe"
)

func TestDirectPathReturnsWithoutHub(t *testing.T) {
	restart := func(w *internet, n, hub, peer *node) {
		keys, _ := probe.NewKeys([][]byte{make([]byte, probe.KeyLen)})
		was := n.told[peer.name]
		clear(n.told)
		n.prober, _ = newProber(n.prober.cfg, w.rng.Uint64)
		n.prober.SetKeys(keys, n.name)
		n.prober.SetHubs([]Hub{{Address: hub.name, Relays: true}})
		n.setPeers(Peer{Address: hub.name, Node: true}, Peer{Address: peer.name, Node: true, Outside: netip.AddrPortFrom(was.Remote, was.Port)})
	}
	for _, both := range []bool{false, true} {
		w := newInternet(t, 1)
		hub, a, b := w.relay(), w.add(keepsPorts), w.add(keepsPorts)
		w.start(hub)
		w.run(5 * time.Minute)
		hub.down, a.down = true, true
		if both {
			restart(w, b, hub, a)
		}
		w.run(time.Hour)
		a.down = false
		restart(w, a, hub, b)
		w.run(30 * time.Second)
		for _, ends := range [][2]*node{{a, b}, {b, a}} {
			if proven, relayed := ends[0].reaches(ends[1]); !proven || relayed {
				t.Errorf("both restart: %v; the path of %v is %+v", both, ends[0], ends[0].told[ends[1].name])
			}
		}
	}
}
