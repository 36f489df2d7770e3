package cluster

import (
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep"
)

// fakeKeys is the key store of a fake VTEP.
type fakeKeys struct {
	mu       sync.Mutex
	opens    map[netip.Addr][]seal.Key
	seals    map[netip.Addr]seal.Key
	want     func([]netip.Addr)
	partners map[netip.Addr]bool
}

func (k *fakeKeys) OpenWith(peer netip.Addr, key seal.Key) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.opens == nil {
		k.opens = map[netip.Addr][]seal.Key{}
	}
	k.opens[peer] = append(k.opens[peer], key)
	return nil
}

func (k *fakeKeys) SealWith(peer netip.Addr, key seal.Key) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.seals == nil {
		k.seals = map[netip.Addr]seal.Key{}
	}
	k.seals[peer] = key
	return nil
}

func (k *fakeKeys) ForgetKeys(peer netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.opens, peer)
	delete(k.seals, peer)
}

func (k *fakeKeys) OnKeysWanted(f func([]netip.Addr)) { k.want = f }

func (k *fakeKeys) Keys() (out []vtep.KeyStatus) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for a := range k.partners {
		s := vtep.KeyStatus{Peer: a, Opens: len(k.opens[a])}
		if _, sealed := k.seals[a]; sealed {
			s.Sealed = time.Now()
		}
		out = append(out, s)
	}
	return out
}

func (k *fakeKeys) openedFor(peer netip.Addr) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.opens[peer])
}

// TestEncryptedNetwork checks that an encrypted network never reaches the VTEP unencrypted.
func TestEncryptedNetwork(t *testing.T) {
	w := newWorld(t)
	w.hold("e0", "n1")
	d := segment("n1", "blue", 42)
	d.Network.Encrypted = true
	w.tell(true, node(w.self, "192.0.2.1"), node("h1", "192.0.2.2"), d, end("e0", "n1", w.self, 10), end("e1", "n1", "h1", 11))
	if n := w.v.networks["blue"]; n == nil || !n.Sealed {
		t.Errorf("the VTEP has %+v", n)
	}
	if err := w.plane().open("h1", seal.Key{Index: 1}, false); err != nil || w.v.openedFor(netip.MustParseAddr("192.0.2.2")) != 1 {
		t.Errorf("no key for a node of the cluster: %v", err)
	}
	w.tell(false, &statev1.Delta{RemovedNode: "h1"})
	if w.v.openedFor(netip.MustParseAddr("192.0.2.2")) != 0 {
		t.Error("the key of a node that was removed is still good")
	}
	if err := w.plane().open("h1", seal.Key{Index: 2}, false); err == nil {
		t.Error("a node that was removed gets a key")
	}
}

// TestCannotEncrypt checks that a VTEP without encryption gets no encrypted network.
func TestCannotEncrypt(t *testing.T) {
	w := newWorld(t)
	w.Follower = newFollower(t, w.cp, plain{w.v}, w.file)
	w.tell(true, node(w.self, "192.0.2.1"))
	w.hold("e0", "n1")
	d := segment("n1", "blue", 42)
	d.Network.Encrypted = true
	w.tell(false, d, end("e0", "n1", w.self, 10))
	if w.v.networks["blue"] != nil || !strings.Contains(strings.Join(w.Problems(), "\n"), "cannot encrypt") {
		t.Errorf("networks %v, problems %q", w.v.networks, w.Problems())
	}
}

// plain is the Underlay of a VTEP that has only the released methods.
type plain struct{ *fake }

func (p plain) Open([]netip.Addr) (VTEP, error) { return struct{ VTEP }{p.fake}, nil }
