package controlplane

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/dataplane/seal"
)

// openings holds a host's receive keys, by sender ID.
type openings struct {
	mu   sync.Mutex
	keys map[string][]seal.Key
	back map[string]bool // whether that node set askBack
}

// opens makes a host record the keys that it issues.
func (h *host) opens() *openings {
	o := &openings{keys: map[string][]seal.Key{}, back: map[string]bool{}}
	h.OpenSealed(func(node string, k seal.Key, askBack bool) error {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.keys[node], o.back[node] = append(o.keys[node], k), askBack
		return nil
	})
	return o
}

// has reports whether k is a receive key for node.
func (o *openings) has(node string, k seal.Key) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, x := range o.keys[node] {
		if x == k {
			return true
		}
	}
	return false
}

// TestSealKeys exchanges keys between two workers, concurrently and without a manager, and checks which callers are
// rejected.
func TestSealKeys(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c := s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		c.join("c", tokens.Worker, a)
		for _, h := range []*host{b, c} {
			h.until("all nodes to be known", func() error {
				if h.Tables().Node(b.id()) == nil || h.Tables().Node(c.id()) == nil {
					return errors.New("they are not")
				}
				return nil
			})
		}
		secrets := a.raft().Store.Secrets()
		a.halt()

		if _, err := b.SealKey(b.ctx(), c.id(), false); connect.CodeOf(err) != connect.CodeUnavailable || !strings.Contains(err.Error(), "does not forward") {
			t.Errorf("a node that opens nothing gives a key: %v", err)
		}
		ofB, ofC := b.opens(), c.opens()
		var asking sync.WaitGroup
		keys := make([]seal.Key, 8)
		for i := range keys {
			from, to := b, c
			if i%2 == 1 {
				from, to = c, b
			}
			asking.Go(func() {
				k, err := from.SealKey(from.ctx(), to.id(), i%2 == 1)
				if err != nil {
					t.Errorf("no key: %v", err)
				}
				keys[i] = k
			})
		}
		asking.Wait()
		seen := map[[seal.SecretLen]byte]bool{}
		for i, k := range keys {
			o, from := ofC, b.id()
			if i%2 == 1 {
				o, from = ofB, c.id()
			}
			if !o.has(from, k) || seen[k.Secret] {
				t.Errorf("%d: the receiver does not have the key, or it was given twice", i)
			}
			seen[k.Secret] = true
		}
		if !ofB.back[c.id()] || ofC.back[b.id()] {
			t.Error("the receiver does not learn whether it is to ask as well")
		}

		if k, refusal, err := b.sealKeyOver(c); err != nil || !ofC.has(b.id(), k) || !ofC.back[b.id()] {
			t.Errorf("no key on another connection: %v, %v", refusal, err)
		}
		toSelf, _ := b.servesSealKey()
		if _, err := b.SealKeyOver(toSelf, c.id(), false); !errors.Is(err, identity.ErrOtherNode) {
			t.Errorf("another node answers on the connection: %v", err)
		}

		refusal := errors.New("no more keys")
		c.OpenSealed(func(string, seal.Key, bool) error { return refusal })
		if _, err := b.SealKey(b.ctx(), c.id(), false); err == nil || !strings.Contains(err.Error(), refusal.Error()) {
			t.Errorf("a key that the receiver did not take up: %v", err)
		}
		for _, id := range []string{b.id(), identity.NewID()} {
			if _, err := b.SealKey(b.ctx(), id, false); err == nil {
				t.Errorf("a key from %s, which is no other member", id)
			}
		}

		// An overdue certificate prevents the exchange in both directions.
		ofC = c.opens()
		creds := b.member.Load().creds
		good := creds.Load()
		creds.Store(b.overdue(secrets))
		if _, err := b.SealKey(b.ctx(), c.id(), false); err == nil || !strings.Contains(err.Error(), "certificate of this node is valid from") {
			t.Errorf("a node with an overdue certificate: %v", err)
		}
		if err := b.askSealKey(c); connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("it asked all the same: %v", err)
		}
		if _, err := c.SealKey(c.ctx(), b.id(), false); err == nil || !strings.Contains(err.Error(), "certificate") {
			t.Errorf("a key of a node with an overdue certificate: %v", err)
		}
		if _, _, err := b.sealKeyOver(c); err == nil {
			t.Error("a node with an overdue certificate asks on another connection")
		}
		if _, _, err := c.sealKeyOver(b); err == nil {
			t.Error("a node with an overdue certificate gives a key on another connection")
		}
		for name, cfg := range map[string]*tls.Config{
			"not valid now":  creds.ClientTLS(identity.Expect{}),
			"no certificate": b.member.Load().peers.AnonymousTLS(identity.Expect{}),
		} {
			if err := c.serveUnchecked(cfg); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("%s: a request on another connection ends with: %v", name, err)
			}
		}
		creds.Store(good)

		// A removed node gets no key, although its certificate is still valid.
		at := c.Tables().Index()
		_, cluster := c.Self()
		if err := c.member.Load().sync.Apply(&statev1.Batch{ClusterId: cluster, Previous: at, Index: at + 1, Deltas: []*statev1.Delta{{Index: at + 1, RemovedNode: b.id()}}}); err != nil {
			t.Error(err)
		}
		if _, err := b.SealKey(b.ctx(), c.id(), false); err == nil {
			t.Error("a node that was removed gets a key")
		}
		if _, err := c.SealKey(c.ctx(), b.id(), false); err == nil {
			t.Error("a node that was removed gives a key")
		}
		if _, refusal, err := b.sealKeyOver(c); err == nil || refusal == nil || !strings.Contains(refusal.Error(), "not a member") {
			t.Errorf("a node that was removed asks on another connection: %v, %v", refusal, err)
		}
		if len(ofC.keys) > 0 {
			t.Errorf("keys were taken up for %v", ofC.keys)
		}
	})
}

// servesSealKey returns a connection to ServeSealKey, and that method's result.
func (h *host) servesSealKey() (net.Conn, <-chan error) {
	near, far := net.Pipe()
	_ = errors.Join(near.SetDeadline(time.Now().Add(time.Second)), far.SetDeadline(time.Now().Add(time.Second))) // a pipe has no buffer
	served := make(chan error, 1)
	go func() { served <- h.ServeSealKey(far) }()
	return near, served
}

func (h *host) sealKeyOver(to *host) (k seal.Key, refusal, err error) {
	conn, served := to.servesSealKey()
	k, err = h.SealKeyOver(conn, to.id(), true)
	return k, <-served, err
}

// serveUnchecked returns what ServeSealKey says to a client that skips its own checks.
func (h *host) serveUnchecked(cfg *tls.Config) error {
	conn, served := h.servesSealKey()
	cfg.NextProtos = []string{protocolSealKey}
	_, _ = protodelim.MarshalTo(tls.Client(conn, cfg), &sealRequest{Random: newSealRandom()})
	return <-served
}

// askSealKey requests a key without the client-side checks.
func (h *host) askSealKey(to *host) error {
	h.t.Helper()
	_, err := peer.Ask(h.ctx(), peer.Dialed(to.control(), time.Minute, func(ctx context.Context) (*tls.Conn, error) {
		return h.site.control.Connect(ctx, to.control(), h.member.Load().creds.ClientTLS(identity.Expect{}), peer.ProtocolAPI)
	}), peer.Conn.GetSealKey, &peerv1.GetSealKeyRequest{Random: newSealRandom()})
	return err
}

// TestEncryptedNeedsAll checks that one node without support for encryption blocks the creation of an encrypted
// network.
func TestEncryptedNeedsAll(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.hostOf(2)
		tokens := a.init("a") // at the latest cluster version
		if _, err := b.Join(b.ctx(), tokens.Worker, []string{a.control()}, b.options("b")); !isKind(err, statev1.Error_KIND_REFUSED) {
			t.Errorf("a node joined that would carry encrypted networks in the clear: %v", err)
		}

		a, b = s.hostOf(2), s.hostOf(2)
		b.join("b", a.init("a").Worker, a)
		a.upgrade()
		blue := &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: &statev1.CreateNetwork{Name: "blue", Encrypted: true}}}
		var err error
		a.until("an answer of the leader", func() error {
			if _, err = a.Propose(a.ctx(), blue); isKind(err, statev1.Error_KIND_REFUSED) {
				return nil
			}
			return errors.Join(errors.New("no refusal"), err)
		})
		if !strings.Contains(err.Error(), "upgrade overlayd on b") {
			t.Errorf("the refusal names no node: %v", err)
		}
		b.upgrade()
		if n := a.propose(blue).Network; !n.GetEncrypted() {
			t.Errorf("the network is not encrypted: %v", n)
		}
		b.until("the network to be there", func() error {
			if !b.Tables().NetworkByName("blue").GetEncrypted() {
				return errors.New("it is not, or not encrypted")
			}
			return nil
		})
	})
}
