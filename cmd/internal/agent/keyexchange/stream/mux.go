package stream

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"net"
	"net/netip"
	"sync"
	"time"
)

// backlog is how many streams may wait for Accept. The dialers of further ones repeat themselves.
const backlog = 64

// Mux holds the streams of one host.
type Mux struct {
	send    func(peer netip.Addr, segment []byte)
	waiting chan *conn

	mu       sync.Mutex
	dialed   map[netip.Addr]*conn
	accepted map[netip.Addr]*conn
	offers   map[netip.Addr]uint64 // the ID that opens each peer's next stream
}

// New returns a Mux without streams. send must neither block nor call the Mux.
func New(send func(peer netip.Addr, segment []byte)) *Mux {
	return &Mux{
		send: send, waiting: make(chan *conn, backlog),
		dialed: map[netip.Addr]*conn{}, accepted: map[netip.Addr]*conn{}, offers: map[netip.Addr]uint64{},
	}
}

// newID returns an unpredictable number that is not 0.
func newID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:]) | 1
}

func (m *Mux) table(dialed bool) map[netip.Addr]*conn {
	if dialed {
		return m.dialed
	}
	return m.accepted
}

// after calls f later, with the lock held.
func (m *Mux) after(pause time.Duration, f func()) *time.Timer {
	return time.AfterFunc(pause, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		f()
	})
}

// open adds a stream in place of the peer's last one in that direction.
func (m *Mux) open(peer netip.Addr, dialed bool, id ids) *conn {
	if old := m.table(dialed)[peer]; old != nil {
		old.end(errReplaced)
	}
	c := &conn{ids: id, mux: m, peer: peer, dialed: dialed, changed: sync.NewCond(&m.mu)}
	c.expiry = m.after(lifetime, func() { c.end(errExpired) })
	m.table(dialed)[peer] = c
	return c
}

// endWith ends a stream when ctx does, unless the stream's lifetime is over by then.
func (m *Mux) endWith(ctx context.Context, c *conn) {
	stop := context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		c.end(ctx.Err())
	})
	time.AfterFunc(lifetime, func() { stop() })
}

// Dial returns a stream to a peer when that has answered. The stream ends with ctx.
func (m *Mux) Dial(ctx context.Context, peer netip.Addr) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.open(peer, true, ids{dialer: newID()})
	m.endWith(ctx, c)
	c.repeat(firstRepeat)
	for c.acceptor == 0 && c.err == nil {
		c.changed.Wait()
	}
	if c.err != nil {
		return nil, c.err
	}
	return c, nil
}

// Accept returns the next stream that a peer has opened. It fails only if ctx ends, and the stream ends with ctx too.
func (m *Mux) Accept(ctx context.Context) (net.Conn, error) {
	select {
	case c := <-m.waiting:
		m.endWith(ctx, c)
		return c, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Forget ends the streams of a peer.
func (m *Mux) Forget(peer netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.offers, peer)
	for _, c := range []*conn{m.dialed[peer], m.accepted[peer]} {
		if c != nil {
			c.end(net.ErrClosed)
		}
	}
}

// Receive handles a segment of a peer. It does not block, and does not keep b.
func (m *Mux) Receive(peer netip.Addr, b []byte) {
	s, ok := decode(b)
	if !ok {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.fromDialer {
		m.fromDialer(peer, s)
	} else {
		m.fromAcceptor(peer, s)
	}
}

func (m *Mux) fromDialer(peer netip.Addr, s segment) {
	if m.offers[peer] == 0 {
		m.offers[peer] = newID()
	}
	switch c := m.accepted[peer]; {
	case c != nil && c.ids == s.ids:
		c.receive(s)
	case c != nil && c.dialer == s.dialer: // a late copy of its first segment
	case s.acceptor != m.offers[peer]:
		m.send(peer, segment{ids: ids{dialer: s.dialer, acceptor: m.offers[peer]}}.encode())
	case len(m.waiting) < backlog:
		delete(m.offers, peer)
		c = m.open(peer, false, s.ids)
		c.receive(s)
		m.waiting <- c
	}
}

func (m *Mux) fromAcceptor(peer netip.Addr, s segment) {
	switch c := m.dialed[peer]; {
	case c == nil || c.dialer != s.dialer:
	case c.acceptor == 0:
		c.acceptor = s.acceptor
		c.changed.Broadcast()
	case c.acceptor != s.acceptor:
		c.end(errLost)
	default:
		c.receive(s)
	}
}
