package keyexchange

import (
	"context"
	"encoding/gob"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/overlayd/overlayd/cmd/internal/agent/keyexchange/keyexchangetest"
	"github.com/overlayd/overlayd/controlplane"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

// farHost is one of two hosts with a path between them.
type farHost struct {
	keyexchangetest.Store
	at        netip.Addr
	other     *farHost
	opener    controlplane.SealOpener
	receive   func(netip.Addr, []byte)
	behindNAT bool
	call      func(context.Context) error // what happens to a call
	parcels   atomic.Int64
}

func (h *farHost) OpenSealed(f controlplane.SealOpener) { h.opener = f }
func (h *farHost) OnParcel(f func(netip.Addr, []byte))  { h.receive = f }
func (h *farHost) Alive() map[string]bool               { return nil }
func (h *farHost) CrossesNAT(string) bool               { return h.behindNAT }

func (h *farHost) SendParcel(_ netip.Addr, content []byte) {
	h.parcels.Add(1)
	time.AfterFunc(2500*time.Millisecond, func() { h.other.receive(h.at, content) })
}

func (h *farHost) issue(askBack bool) (seal.Key, error) {
	k := seal.Key{Index: rand.Uint32() | 1}
	return k, h.opener("other", k, askBack)
}

func (h *farHost) SealKey(ctx context.Context, _ string, askBack bool) (seal.Key, error) {
	if err := h.call(ctx); err != nil {
		return seal.Key{}, err
	}
	return h.other.issue(askBack)
}

func (h *farHost) SealKeyOver(conn net.Conn, _ string, askBack bool) (k seal.Key, err error) {
	defer conn.Close()
	err = errors.Join(gob.NewEncoder(conn).Encode(askBack), gob.NewDecoder(conn).Decode(&k))
	return k, err
}

func (h *farHost) ServeSealKey(conn net.Conn) error {
	var askBack bool
	if err := gob.NewDecoder(conn).Decode(&askBack); err != nil {
		return err
	}
	k, err := h.issue(askBack)
	return errors.Join(err, gob.NewEncoder(conn).Encode(k))
}

func TestKeysOverThePath(t *testing.T) {
	fails := func(context.Context) error { return errors.New("no hub answers") }
	hangs := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	works := func(context.Context) error { return nil }
	for name, c := range map[string]struct {
		behindNAT     bool
		call          func(context.Context) error
		keys, parcels bool
	}{
		"calls fail":     {true, fails, true, true},
		"calls hang":     {true, hangs, true, true},
		"calls work":     {true, works, true, false},
		"ordinary nodes": {false, fails, false, false},
	} {
		virtualtest.Run(t, func(t *testing.T) {
			a := &farHost{at: netip.MustParseAddr("192.0.2.1"), behindNAT: c.behindNAT, call: c.call}
			b := &farHost{at: netip.MustParseAddr("192.0.2.2"), behindNAT: c.behindNAT, call: c.call, other: a}
			a.other = b
			for _, h := range []*farHost{a, b} {
				r := New(h, slog.New(slog.DiscardHandler))
				r.Use(h)
				r.SetNode("other", "other", h.other.at)
				go r.Run(t.Context())
			}
			for range 40 { // as the VTEP does
				for _, h := range []*farHost{a, b} {
					if h.SealedFor(h.other.at) == 0 {
						h.Need(h.other.at)
					}
				}
				time.Sleep(time.Second)
			}
			agreed := b.Opens(a.at, a.SealedFor(b.at)) && a.Opens(b.at, b.SealedFor(a.at))
			sent := a.parcels.Load()
			time.Sleep(time.Hour)
			if later := a.parcels.Load() - sent; agreed != c.keys || (sent > 0) != c.parcels || later > 0 {
				t.Errorf("%s: keys agreed: %v, with %d parcels, and %d more later", name, agreed, sent, later)
			}
		})
	}
}
