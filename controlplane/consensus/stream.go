package consensus

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// sessionStream is the StreamLayer of one session. Closing it closes all its connections, which NetworkTransport does
// not, and leaves Config.Stream open for the next session.
type sessionStream struct {
	stream  StreamLayer
	address address
	timeout time.Duration // limits each write, and each read within a message
	conns   chan net.Conn // accepted connections
	closed  chan struct{}
	dialled func() // called after each successful dial

	handlers sync.WaitGroup // NetworkTransport's goroutines, one per accepted connection; each ends by closing it

	mu   sync.Mutex
	open map[net.Conn]struct{} // nil once it is closed
}

var _ raft.StreamLayer = (*sessionStream)(nil)

var errNoConnection = errors.New("no connection to the other manager")

func newSessionStream(stream StreamLayer, addr string, timeout time.Duration) *sessionStream {
	return &sessionStream{stream: stream, address: address(addr), timeout: timeout,
		conns: make(chan net.Conn), closed: make(chan struct{}), open: map[net.Conn]struct{}{}}
}

// address is an unresolved host:port.
type address string

func (a address) Network() string { return "tcp" }
func (a address) String() string  { return string(a) }

// offer hands an accepted connection to the session and reports whether it took it.
func (s *sessionStream) offer(c net.Conn) bool {
	select {
	case s.conns <- c:
		return true
	case <-s.closed:
		return false
	}
}

// Accept implements net.Listener.
func (s *sessionStream) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return s.track(&inbound{Conn: c, timeout: s.timeout}, c, true)
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

// Dial implements raft.StreamLayer. NetworkTransport sets deadlines on these connections by itself.
func (s *sessionStream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	select {
	case <-s.closed:
		return nil, fmt.Errorf("%w: %w", errNoConnection, net.ErrClosed)
	default:
	}
	c, err := s.dial(to, timeout)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoConnection, err)
	}
	s.dialled()
	return s.track(c, c, false)
}

func (s *sessionStream) dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	at, id, _ := strings.Cut(string(to), " ")
	if d, ok := s.stream.(ServerDialer); ok && id != "" {
		return d.DialServer(id, at, timeout)
	}
	return s.stream.Dial(raft.ServerAddress(at), timeout)
}

// named appends the expected server's ID to an address.
func named(id string, at raft.ServerAddress) raft.ServerAddress {
	return at + " " + raft.ServerAddress(id)
}

// Close implements net.Listener.
func (s *sessionStream) Close() error {
	s.mu.Lock()
	open := s.open
	s.open = nil
	s.mu.Unlock()
	if open == nil {
		return nil
	}
	close(s.closed)
	for c := range open {
		_ = c.Close()
	}
	return nil
}

// Addr implements net.Listener.
func (s *sessionStream) Addr() net.Addr { return s.address }

// wait waits for the goroutines that handle accepted connections. They may be in the middle of a write to the disk.
func (s *sessionStream) wait() { s.handlers.Wait() }

func (s *sessionStream) track(c, inner net.Conn, accepted bool) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		_ = inner.Close()
		return nil, net.ErrClosed
	}
	s.open[inner] = struct{}{}
	t := &tracked{Conn: c, inner: inner, by: s}
	if accepted {
		s.handlers.Add(1)
		t.handled = s.handlers.Done
	}
	return t, nil
}

// tracked is a connection registered with its session.
type tracked struct {
	net.Conn
	inner   net.Conn
	by      *sessionStream
	handled func() // called by the first Close; nil after it, and for connections that were dialled
}

func (t *tracked) Close() error {
	t.by.mu.Lock()
	delete(t.by.open, t.inner)
	handled := t.handled
	t.handled = nil
	t.by.mu.Unlock()
	if handled != nil {
		handled()
	}
	return t.Conn.Close()
}

// inbound adds the deadlines that NetworkTransport omits on accepted connections. A peer may be idle between messages,
// but not within one, because Raft's main loop reads snapshots itself. A message starts with the first read after a
// response. Reads and writes come from one goroutine at a time.
type inbound struct {
	net.Conn
	timeout time.Duration
	inside  bool
}

func (c *inbound) Read(b []byte) (int, error) {
	var deadline time.Time
	if c.inside {
		deadline = time.Now().Add(c.timeout)
	}
	if err := c.SetReadDeadline(deadline); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.inside = true
	}
	return n, err
}

func (c *inbound) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	c.inside = false
	return c.Conn.Write(b)
}
