//go:build linux

package nat

import (
	"net/netip"
	"testing"
)

// 0.0.0.0 and :: stand for one family each.
func TestPublishedByFamily(t *testing.T) {
	w := newWorld(t)
	for i, a := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		container := inside(i, 2)
		for _, port := range []uint16{8080, uint16(9000 + i)} {
			w.networks[i].Published = append(w.networks[i].Published, Published{Address: a, Port: port, To: container[:], ToPort: uint16(80 + i)})
		}
		serve(t, w.containers[i], uint16(80+i))
	}
	w.apply(t)
	for f, to := range hostOutside {
		if answer(t, w.outside, "tcp", to, 8080) == "" || answer(t, w.outside, "tcp", to, uint16(9000+f)) == "" {
			t.Errorf("%v does not reach the container of its family", to)
		}
		if ask(t, w.outside, "tcp", to, uint16(9001-f)) != "" {
			t.Errorf("%v reaches a port of the other family", to)
		}
	}
}
