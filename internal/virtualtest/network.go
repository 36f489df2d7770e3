package virtualtest

import (
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// Network connects listeners and dialers in memory. Writes never block, because blocking with a lock held would stop
// virtual time.
type Network struct {
	// Reachable holds the addresses that answer. A dial to any other waits until its context ends. The zero value means all.
	Reachable netip.Prefix
	// Latency delays each read that returns data. Without it, an exchange takes no virtual time.
	Latency time.Duration

	mu        sync.Mutex
	listeners map[netip.AddrPort]*listener
	side      map[netip.Addr]int // of a partition
	healed    chan struct{}      // closed when that partition ends
}

// AllSides is the side of an address that a partition separates from no other.
const AllSides = -1

// Partition separates the addresses of different sides, until the next call. Addresses without an entry are on side 0. Data that
// a partition holds back arrives when it ends.
func (n *Network) Partition(side map[netip.Addr]int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.healed != nil {
		close(n.healed)
	}
	n.side, n.healed = side, make(chan struct{})
}

// cut returns nil unless a partition separates two addresses. The channel is closed when the partition ends.
func (n *Network) cut(a, b netip.Addr) <-chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.side[a] == n.side[b] || n.side[a] == AllSides || n.side[b] == AllSides {
		return nil
	}
	return n.healed
}

// backlog is how many connections wait for Accept. Further ones are refused.
const backlog = 128

// Listen opens a port.
func (n *Network) Listen(at netip.AddrPort) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[at] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: net.TCPAddrFromAddrPort(at), Err: syscall.EADDRINUSE}
	}
	if n.listeners == nil {
		n.listeners = map[netip.AddrPort]*listener{}
	}
	l := &listener{network: n, at: at, conns: make(chan net.Conn, backlog), closed: make(chan struct{})}
	n.listeners[at] = l
	return l, nil
}

// Dial connects to an IP address and port. As on loopback, the source is 127.0.0.1.
func (n *Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.DialFrom(ctx, netip.AddrFrom4([4]byte{127, 0, 0, 1}), address)
}

// DialFrom is Dial with a source address.
func (n *Network) DialFrom(ctx context.Context, from netip.Addr, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	if n.Reachable.IsValid() && !n.Reachable.Contains(to.Addr()) || n.cut(from, to.Addr()) != nil {
		<-ctx.Done()
	}
	err = ctx.Err()
	if err == nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		err = syscall.ECONNREFUSED
		if l := n.listeners[to]; l != nil && len(l.conns) < backlog {
			a, b, local := newHalf(), newHalf(), netip.AddrPortFrom(from, 1)
			l.conns <- &conn{network: n, in: b, out: a, local: to, remote: local}
			return &conn{network: n, in: a, out: b, local: local, remote: to}, nil
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: err}
}

type listener struct {
	network *Network
	at      netip.AddrPort
	conns   chan net.Conn
	closed  chan struct{}
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.at] != l {
		return net.ErrClosed
	}
	delete(l.network.listeners, l.at)
	close(l.closed)
	for {
		select {
		case c := <-l.conns:
			_ = c.Close() // never fails
		default:
			return nil
		}
	}
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }

// half is one direction of a connection.
type half struct {
	mu       sync.Mutex
	buf      []byte
	ended    bool          // the writer has closed
	closed   bool          // the reader has closed
	deadline time.Time     // of reads
	changed  chan struct{} // closed and replaced at each change
}

func newHalf() *half { return &half{changed: make(chan struct{})} }

// change calls f with the lock held and wakes the reader.
func (h *half) change(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
	close(h.changed)
	h.changed = make(chan struct{})
}

type conn struct {
	network       *Network
	in, out       *half
	local, remote netip.AddrPort
}

func (c *conn) Read(b []byte) (int, error) {
	for h := c.in; ; {
		healed, n := c.network.cut(c.local.Addr(), c.remote.Addr()), 0
		h.mu.Lock()
		if healed == nil {
			n = copy(b, h.buf)
			h.buf = h.buf[n:]
		}
		ended, closed, deadline, changed := h.ended, h.closed, h.deadline, h.changed
		h.mu.Unlock()
		var timeout <-chan time.Time
		switch {
		case closed:
			return 0, net.ErrClosed
		case n > 0 || len(b) == 0:
			time.Sleep(c.network.Latency)
			return n, nil
		case ended && healed == nil:
			return 0, io.EOF
		case deadline.IsZero():
		case !time.Now().Before(deadline):
			return 0, os.ErrDeadlineExceeded
		default:
			timeout = time.After(time.Until(deadline))
		}
		select {
		case <-changed:
		case <-healed:
		case <-timeout:
		}
	}
}

func (c *conn) Write(b []byte) (n int, err error) {
	c.out.change(func() {
		switch {
		case c.out.ended:
			err = net.ErrClosed
		case c.out.closed:
			err = &net.OpError{Op: "write", Net: "tcp", Addr: c.RemoteAddr(), Err: syscall.EPIPE}
		default:
			c.out.buf, n = append(c.out.buf, b...), len(b)
		}
	})
	return n, err
}

func (c *conn) Close() error {
	c.in.change(func() { c.in.closed, c.in.buf = true, nil })
	c.out.change(func() { c.out.ended = true })
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.deadline = t })
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr             { return net.TCPAddrFromAddrPort(c.remote) }
