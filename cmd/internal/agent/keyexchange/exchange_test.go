package keyexchange

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/keyexchange/keyexchangetest"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// town is a set of hosts that exchange keys in memory.
type town struct {
	t    *testing.T
	mu   sync.Mutex
	next uint32
	host map[string]*townHost
}

type townHost struct {
	*Exchange
	keyexchangetest.Store
	town   *town
	id     string
	at     netip.Addr
	opener controlplane.SealOpener
	down   bool // does not answer
	asked  int
	stop   func()
}

func newTown(t *testing.T, ids ...string) *town {
	w := &town{t: t, host: map[string]*townHost{}}
	for i, id := range ids {
		w.start(id, netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}))
	}
	return w
}

// start starts a host without keys and introduces it to all others.
func (w *town) start(id string, at netip.Addr) *townHost {
	h := &townHost{town: w, id: id, at: at}
	r := New(h, slog.New(slog.NewTextHandler(io.Discard, nil)))
	h.Exchange = r
	r.Use(&h.Store)
	w.mu.Lock()
	w.host[id] = h
	var all []*townHost
	for _, x := range w.host {
		all = append(all, x)
	}
	w.mu.Unlock()
	for _, x := range all {
		if x != h {
			x.SetNode(id, id, at)
			h.SetNode(x.id, x.id, x.at)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); r.Run(ctx) }()
	h.stop = func() { cancel(); <-done }
	w.t.Cleanup(func() { h.stop() })
	return h
}

func (h *townHost) OpenSealed(f controlplane.SealOpener) { h.opener = f }

func (h *townHost) Alive() map[string]bool { return nil }

func (h *townHost) SealKey(_ context.Context, node string, askBack bool) (seal.Key, error) {
	w := h.town
	w.mu.Lock()
	to := w.host[node]
	w.next++
	h.asked++
	k := seal.Key{Index: w.next, Secret: [seal.SecretLen]byte{1}}
	down := to == nil || to.down
	w.mu.Unlock()
	if down {
		return seal.Key{}, errors.New("it does not answer")
	}
	return k, to.opener(h.id, k, askBack)
}

func (h *townHost) questions() int {
	h.town.mu.Lock()
	defer h.town.mu.Unlock()
	return h.asked
}

// until waits for a condition.
func until(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(limit); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("waited in vain for " + what)
		}
	}
}

// agree waits until each of two hosts can decrypt what the other encrypts.
func (w *town) agree(a, b string) {
	w.t.Helper()
	for _, x := range [][2]*townHost{{w.host[a], w.host[b]}, {w.host[b], w.host[a]}} {
		until(w.t, fmt.Sprintf("a key of %s for %s", x[1].id, x[0].id), func() bool {
			return x[1].Opens(x[0].at, x[0].SealedFor(x[1].at))
		})
	}
}

// TestKeyring checks that hosts exchange keys when they share a network and after a restart, but not with a removed
// host.
func TestKeyring(t *testing.T) {
	w := newTown(t, "a", "b", "c")
	a, b, c := w.host["a"], w.host["b"], w.host["c"]
	a.Need(b.at)
	w.agree("a", "b") // although b has not heard of the endpoint
	if c.questions() > 0 || a.SealedFor(c.at) != 0 {
		t.Error("hosts without a common network have keys")
	}

	old := a.SealedFor(b.at)
	a.Need(b.at) // the key is about to expire
	until(t, "another key", func() bool { return a.SealedFor(b.at) != old })

	a.Store.ForgetKeys(b.at) // as after a revert to a snapshot: both directions get new keys
	a.Need(b.at)
	w.agree("a", "b")

	b.stop()
	b = w.start("b", b.at)
	b.Need(a.at)
	w.agree("a", "b")

	a.RemoveNode("b")
	if a.SealedFor(b.at) != 0 || a.OpenedFor(b.at) != 0 {
		t.Error("the keys of a node that was removed are still used")
	}
	if _, err := b.SealKey(t.Context(), "a", true); err == nil || a.OpenedFor(b.at) != 0 {
		t.Errorf("a node that was removed gets a key: %v", err)
	}
	a.Need(b.at)
	if asked := a.questions(); a.begin(func(string, *keyPeer, bool) { t.Error("a node that was removed is asked") }) < 0 || a.questions() != asked {
		t.Error("a node that was removed is asked")
	}
}

// TestNoKey makes key requests to a host fail for a while.
func TestNoKey(t *testing.T) {
	w := newTown(t, "a", "b")
	a, b := w.host["a"], w.host["b"]
	w.mu.Lock()
	b.down = true
	w.mu.Unlock()
	a.Need(b.at)
	until(t, "several questions", func() bool { return a.questions() > 2 })
	a.Exchange.mu.Lock()
	a.Exchange.peers["b"].since = time.Now().Add(-2 * reportAfter)
	a.Exchange.mu.Unlock()
	if got := a.Findings(); len(got) != 1 || got[0].Weight != api.WeightLoss || !strings.Contains(got[0].Problem, "b gives this host no key for encrypted networks") || !strings.Contains(got[0].Problem, "it does not answer") {
		t.Errorf("findings %v", got)
	}
	w.mu.Lock()
	b.down = false
	w.mu.Unlock()
	w.agree("a", "b")
	if got := a.Findings(); len(got) > 0 {
		t.Errorf("findings %v", got)
	}
}

const limit = time.Minute

func TestKeysFollowANewAddress(t *testing.T) {
	w := newTown(t, "a", "b", "c")
	a, b, c := w.host["a"], w.host["b"], w.host["c"]
	a.Need(b.at)
	w.agree("a", "b")
	a.Need(c.at)
	w.agree("a", "c")
	hasKeys := func(at netip.Addr) bool { return a.SealedFor(at) != 0 || a.OpenedFor(at) != 0 }

	sealed, opened, moved := a.SealedFor(b.at), a.OpenedFor(b.at), netip.MustParseAddr("192.0.2.9")
	a.SetNode("b", "b", moved)
	if a.SealedFor(moved) != sealed || a.OpenedFor(moved) != opened || hasKeys(b.at) {
		t.Error("the keys have not moved")
	}

	// During a swap, b gets a key at an address that c still has. It must not become a key of c.
	a.SetNode("b", "b", c.at)
	if _, err := b.SealKey(t.Context(), "a", false); err != nil {
		t.Fatal(err)
	}
	a.SetNode("c", "c", moved)
	if hasKeys(moved) || hasKeys(c.at) {
		t.Error("keys have survived a swap")
	}
}
