package pathmtu

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestParcelsTakeThePathOfFrames(t *testing.T) {
	w := newInternet(t, 1)
	hub, a, b, relayed := w.relay(), w.add(keepsPorts), w.add(keepsPorts), w.add(keepsPorts)
	w.cut[[2]*site{a.site, relayed.site}] = true
	w.start(hub)
	w.flow(a, b)
	w.flow(a, relayed)
	w.run(10 * time.Second)
	send := func(to *node) bool {
		var got []parcel
		to.prober.OnParcel(func(peer netip.Addr, content []byte) { got = append(got, parcel{peer, string(content)}) })
		a.prober.SendParcel(to.name, []byte("hello"))
		w.run(2 * time.Second)
		return slices.Equal(got, []parcel{{a.name, "hello"}})
	}
	if !send(b) || !send(relayed) || !send(hub) {
		t.Error("a parcel does not arrive")
	}
	hub.down = true
	w.run(10 * time.Second)
	if !send(b) || send(relayed) {
		t.Error("without the hub, parcels do not take exactly the direct path")
	}
}
