package tunnel

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/overlayd/overlayd/dataplane/addr"
)

const (
	// maxGuests limits the sessions of one node at a hub. All but one are dead, or belong to clones.
	maxGuests = 4
	// unpromisedSilence ends the session of a node that has made no promise, such as one of release 0.6.0. Those ping at least every 5 s.
	unpromisedSilence = 15 * time.Second
)

// guest is a session through which a hub reaches a node.
type guest struct {
	*session
	node    netip.Addr // placeholder
	started int64      // set before the guest is admitted
	promise atomic.Pointer[promise]
}

// promised returns the node's last promise, or the zero value.
func (g *guest) promised() promise {
	if p := g.promise.Load(); p != nil {
		return *p
	}
	return promise{}
}

// watch ends a silent session, and returns when the session has ended. A node that is late gets the time to connect a replacement.
func (g *guest) watch() {
	for {
		limit := unpromisedSilence
		if p := g.promise.Load(); p != nil {
			limit = p.silence + connectTime
		}
		forGreeting := connectTime - time.Since(g.conn.opened) // a slow line takes that long to repeat a lost segment
		left := max(limit-g.silence(), forGreeting)
		if left <= 0 {
			g.close()
			return
		}
		select {
		case <-time.After(left):
		case <-g.mux.CloseChan():
			return
		}
	}
}

func placeholderOf(id string) netip.Addr {
	number, _ := strconv.ParseUint(id, 16, 64) // IDs come from verified certificates
	return addr.Placeholder(number)
}

func numberOf(placeholder netip.Addr) uint64 {
	return binary.BigEndian.Uint64(appendNode(nil, placeholder))
}

func idOf(placeholder netip.Addr) string { return fmt.Sprintf("%016x", numberOf(placeholder)) }

// Serve acts as a hub for the node with an ID, until its connection or ctx ends. The caller has authenticated that node.
func (t *Tunnel) Serve(ctx context.Context, conn *tls.Conn, id string) {
	s, err := newSession(conn, yamux.Server)
	if err != nil {
		return
	}
	defer context.AfterFunc(ctx, s.close)()
	g := &guest{session: s, node: placeholderOf(id)}
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(g.watch)
	var hosted atomic.Bool
	err = s.accept(func(in *stream, h header) {
		in.remote = g.node
		switch {
		case h.service == packets && !hosted.Swap(true):
			g.started = h.started
			t.host(g, in)
		case h.service == signals:
			t.takeSignals(g, in)
		case h.service == datagrams:
			t.hostDatagrams(g, in)
		case h.node == t.self:
			t.takeStream(ctx, in, h.service)
		default:
			t.forwardStream(ctx, in, h)
		}
	})
	t.cfg.Log.Debug("a node has left this hub", "peer", id, "error", err)
}

// host makes a node reachable through a session, and forwards its packets, until that session ends.
func (t *Tunnel) host(g *guest, over *stream) {
	for _, old := range t.admit(g) {
		old.close()
	}
	if over.confirm() {
		g.exchangePackets(over, func(p packet) { t.forwardPacket(g.node, p) })
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.guests[g.node] = slices.DeleteFunc(t.guests[g.node], func(other *guest) bool { return other == g })
	if len(t.guests[g.node]) == 0 {
		delete(t.guests, g.node)
	}
}

// takeSignals handles a node's signals until their stream ends.
func (t *Tunnel) takeSignals(g *guest, over *stream) {
	if !over.confirm() {
		return
	}
	defer over.Close()
	for {
		signal, err := readPacket(over)
		if err != nil {
			return
		}
		if p, ok := parsePromise(signal.payload); ok {
			g.promise.Store(&p)
		} else if p, ok := parseProbe(signal.payload); ok {
			t.forwardProbe(g, signal.node, p)
		}
	}
}

// hostDatagrams carries a node's datagrams until its session ends. A session has one such stream.
func (t *Tunnel) hostDatagrams(g *guest, over *stream) {
	q := newDatagramQueue()
	if !g.datagrams.CompareAndSwap(nil, q) {
		_ = over.Close() // its sender gets no answer
		return
	}
	if over.confirm() {
		g.exchangeDatagrams(over, q, t.receiverOf(g.node))
	}
}

// admit adds a session of a node, and returns those that it replaces.
func (t *Tunnel) admit(g *guest) (replaced []*guest) {
	node := g.node
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, other := range t.guests[node] {
		// A daemon has one session to a hub. Calls on the streams of its former one would wait for their timeout.
		sameDaemon := other.started == g.started
		oldestOfTooMany := i == 0 && len(t.guests[node]) >= maxGuests
		if sameDaemon || oldestOfTooMany {
			replaced = append(replaced, other)
		}
	}
	t.guests[node] = append(t.guests[node], g)
	return replaced
}

// guest returns the newest session of a node, or nil.
func (t *Tunnel) guest(node netip.Addr) *guest {
	return t.newestGuest(node, func(*guest) bool { return true })
}

func (t *Tunnel) newestGuest(node netip.Addr, fits func(*guest) bool) *guest {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range slices.Backward(t.guests[node]) {
		if fits(g) {
			return g
		}
	}
	return nil
}

func (t *Tunnel) forwardPacket(from netip.Addr, p packet) {
	if p.node == t.self {
		t.takePacket(packet{from, p.payload})
	} else if s := t.guest(p.node); s != nil {
		s.send(packet{from, p.payload})
	}
}

// openToGuest opens a stream to the node of h, in the name of the node from. A node that calls itself is looking for a clone. It reaches
// only one that has started earlier, so that all hubs agree on which of the two stands aside.
func (t *Tunnel) openToGuest(ctx context.Context, from netip.Addr, h header) (*stream, error) {
	s := t.newestGuest(h.node, func(g *guest) bool { return h.node != from || g.started < h.started })
	if s == nil {
		return nil, errUnreached
	}
	ctx, cancel := context.WithTimeout(ctx, openTime+t.Allowance(h.node))
	defer cancel()
	out, err := s.open(ctx, header{service: h.service, node: from})
	if err != nil {
		return nil, err
	}
	out.remote = h.node
	return out, nil
}

// forwardStream connects a stream to its receiver, until either closes it.
func (t *Tunnel) forwardStream(ctx context.Context, in *stream, h header) {
	defer in.Close()
	out, err := t.openToGuest(ctx, in.remote, h)
	if err != nil {
		return
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	defer out.Close()
	if !in.confirm() {
		return
	}
	// The two ends detect errors themselves.
	copying.Go(func() {
		_, _ = io.Copy(in, out)
		_ = in.Close()
	})
	_, _ = io.Copy(out, in)
}
