package forward

import (
	"bytes"
	"testing"

	"github.com/overlayd/overlayd/dataplane/fdb"
	"github.com/overlayd/overlayd/dataplane/frametest"
)

// Every drop sample that holds clear text of a sealed network says so, even if it belongs to no network of the host.
func TestSamplesOfSealedNetworks(t *testing.T) {
	secret := []byte("clear text")
	packet := func() []byte { return frametest.UDP4(frametest.Opts{Data: secret}).Bytes() }
	check := func(name string, w *world, sealed bool) {
		t.Helper()
		all := w.samples.After(0)
		if len(all) != 1 || !bytes.Contains(all[0].Data[:], secret) || all[0].Sealed != sealed {
			t.Errorf("%s: want one sample with the clear text and Sealed=%v, got %+v", name, sealed, all)
		}
	}
	a := newSealedWorld(t, peerB)
	a.sealed(t, plain(packet()))
	check("no key", a, true)

	b := newWorld(t, full, peerA)
	agree(t, a, peerA, b, peerB, 1)
	b.receive(a.sealed(t, plain(packet()))[0]...)
	check("the receiver's network is not sealed", b, true)

	b = newWorld(t, full, peerA)
	b.receive(train(peerA, encap(testVNI+1, packet())))
	check("plain datagram of an unknown network", b, false)

	b = newSealedWorld(t, peerA)
	agree(t, a, peerA, b, peerB, 2)
	a.sealed(t) // loads the new key
	datagram, _ := a.egress.key(0).Lane(0).Seal(nil, encap(testVNI+1, packet()))
	b.receive(train(peerA, datagram))
	check("sealed datagram of an unknown network", b, true)

	b = newSealedWorld(t, peerA)
	agree(t, a, peerA, b, peerB, 3)
	b.net.Isolate = true
	b.net.FDB.SetStatic(frametest.MAC(2), fdb.Local)
	opt := b.ingress.opt
	opt.Backlog = NewBacklog()
	b.ingress = NewIngress(b.tables, &b.stray, b.samples, opt)
	b.receive(a.sealed(t, plain(packet()))[0]...)
	b.tables.CloseKeys(3)
	b.ingress.Retry(1, 2e9, false)
	check("the key went while the datagram waited", b, true)
}
