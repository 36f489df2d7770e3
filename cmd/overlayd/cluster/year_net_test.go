//go:build !race

package cluster

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

// streams is the network for the control ports of simulated hosts. Writes never block, because blocking with a lock
// held would stop virtual time. Data held back by a partition arrives when it heals.
type streams struct {
	mu    sync.Mutex
	ports map[netip.AddrPort]*port
	side  map[netip.Addr]int // of a partition
}

var errNobody = errors.New("connection refused")

// partition cuts what passes between hosts of different sides. Without any it heals.
func (s *streams) partition(side map[netip.Addr]int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.side = side
}

func (s *streams) cut(a, b netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.side[a] != s.side[b]
}

type port struct {
	net    *streams
	at     netip.AddrPort
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (s *streams) listen(at netip.AddrPort) (net.Listener, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ports[at] != nil {
		return nil, errors.New("the port is taken")
	}
	p := &port{net: s, at: at, conns: make(chan net.Conn), closed: make(chan struct{})}
	s.ports[at] = p
	return p, nil
}

func (p *port) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *port) Close() error {
	p.once.Do(func() {
		close(p.closed)
		p.net.mu.Lock()
		defer p.net.mu.Unlock()
		delete(p.net.ports, p.at)
	})
	return nil
}

func (p *port) Addr() net.Addr { return net.TCPAddrFromAddrPort(p.at) }

func (s *streams) dial(ctx context.Context, from netip.Addr, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	p := s.ports[to]
	s.mu.Unlock()
	if s.cut(from, to.Addr()) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if p == nil {
		return nil, errNobody
	}
	const clientPort = 1
	a, b := newHalf(), newHalf()
	here := &stream{net: s, in: a, out: b, local: netip.AddrPortFrom(from, clientPort), remote: to}
	there := &stream{net: s, in: b, out: a, local: to, remote: here.local}
	select {
	case p.conns <- there:
		return here, nil
	case <-p.closed:
		return nil, errNobody
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// half is one direction of a stream.
type half struct {
	mu       sync.Mutex
	buf      []byte
	ended    bool
	deadline time.Time     // of reads
	changed  chan struct{} // closed and replaced at each change
}

func newHalf() *half { return &half{changed: make(chan struct{})} }

// change does something to it and wakes the reader.
func (h *half) change(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
	close(h.changed)
	h.changed = make(chan struct{})
}

type stream struct {
	net           *streams
	in, out       *half
	local, remote netip.AddrPort
}

func (c *stream) Read(b []byte) (int, error) {
	const lookAgain = time.Second // for the end of a partition
	for {
		held := c.net.cut(c.local.Addr(), c.remote.Addr())
		h := c.in
		h.mu.Lock()
		if len(h.buf) > 0 && !held {
			n := copy(b, h.buf)
			h.buf = h.buf[n:]
			h.mu.Unlock()
			return n, nil
		}
		ended, waiting, deadline, changed := h.ended, len(h.buf) > 0, h.deadline, h.changed
		h.mu.Unlock()
		if ended && !held {
			return 0, io.EOF
		}
		wait := time.Duration(-1)
		if !deadline.IsZero() {
			if wait = time.Until(deadline); wait <= 0 {
				return 0, os.ErrDeadlineExceeded
			}
		}
		if held && (waiting || ended) && (wait < 0 || wait > lookAgain) {
			wait = lookAgain
		}
		if wait < 0 {
			<-changed
			continue
		}
		t := time.NewTimer(wait)
		select {
		case <-changed:
		case <-t.C:
		}
		t.Stop()
	}
}

func (c *stream) Write(b []byte) (n int, err error) {
	c.out.change(func() {
		if c.out.ended {
			err = io.ErrClosedPipe
			return
		}
		c.out.buf = append(c.out.buf, b...)
		n = len(b)
	})
	return n, err
}

func (c *stream) Close() error {
	c.in.change(func() { c.in.ended, c.in.buf = true, nil })
	c.out.change(func() { c.out.ended = true })
	return nil
}

func (c *stream) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *stream) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }
func (c *stream) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.deadline = t })
	return nil
}
func (c *stream) SetWriteDeadline(time.Time) error { return nil }
func (c *stream) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
