package tunnel

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/sync/semaphore"

	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	// maxStreams limits the streams that one session has opened.
	maxStreams = 256
	// window is what a stream may have in flight, in bytes. Datagrams reach about 100 Mbit/s with it at a round trip of 50 ms.
	// yamux has one size for all streams, so a session whose readers all stall buffers up to maxStreams times as much.
	window = 1 << 20
	// maxUnsent limits what waits in the kernel, in bytes. A ping or a call queues behind that, and behind one write of each other stream.
	// Beside an upload on a slow line, TCP sends only a few segments in a round trip of seconds.
	maxUnsent = 4 << 10
	// maxQueued is how many packets wait for a session or for gossip. Further ones are dropped.
	maxQueued = 256
	// openTime limits the exchange of a stream's header and its answer on a fast line.
	openTime = 5 * time.Second
	// closeTime is how long a stream that one end has closed waits for the other.
	closeTime = 30 * time.Second
	// stallTime ends a session whose ping or write makes no progress. A replacement usually ends it far earlier.
	stallTime = 2 * time.Minute
)

var errUnreached = errors.New("the node has no connection to the hub")

// session is one connection between a node and a hub.
type session struct {
	mux       *yamux.Session
	conn      *watchedConn
	queue     chan packet
	datagrams atomic.Pointer[datagramQueue] // nil until both ends have agreed to them
}

// newSession owns conn from now on. start is yamux.Client or yamux.Server.
func newSession(conn *tls.Conn, start func(io.ReadWriteCloser, *yamux.Config) (*yamux.Session, error)) (*session, error) {
	if err := wire.TuneLasting(conn, maxUnsent); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	cfg := yamux.DefaultConfig()
	cfg.LogOutput, cfg.EnableKeepAlive, cfg.MaxStreamWindowSize = io.Discard, false, window
	cfg.StreamCloseTimeout, cfg.ConnectionWriteTimeout, cfg.StreamOpenTimeout = closeTime, stallTime, stallTime
	watched := &watchedConn{Conn: conn, opened: time.Now()}
	mux, err := start(watched, cfg)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &session{mux: mux, conn: watched, queue: make(chan packet, maxQueued)}, nil
}

func (s *session) close() { _ = s.mux.Close() } // never fails

// silence returns how long ago data last arrived. Any data counts as a sign of life, so a large transfer does not end a session.
func (s *session) silence() time.Duration {
	return time.Since(s.conn.opened) - time.Duration(s.conn.heard.Load())
}

// watchedConn records when data arrives.
type watchedConn struct {
	*tls.Conn
	opened time.Time
	heard  atomic.Int64 // as a duration since opened
}

func (c *watchedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.heard.Store(int64(time.Since(c.opened)))
	}
	return n, err
}

// Close skips close_notify, which would block on a dead connection.
func (c *watchedConn) Close() error { return c.NetConn().Close() }

// open returns a stream that its final receiver has accepted.
func (s *session) open(ctx context.Context, h header) (*stream, error) {
	type result struct {
		out *stream
		err error
	}
	// yamux takes no context, and its calls block while the connection has stalled.
	opened := make(chan result)
	go func() { // ends with ctx and the stall
		out, err := s.openBlocking(ctx, h)
		select {
		case opened <- result{out, err}:
		case <-ctx.Done():
			if err == nil {
				_ = out.Close() // nobody waits for it
			}
		}
	}()
	select {
	case r := <-opened:
		return r.out, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *session) openBlocking(ctx context.Context, h header) (*stream, error) {
	raw, err := s.mux.OpenStream()
	if err != nil {
		return nil, err
	}
	out := &stream{Stream: raw, remote: h.node}
	stop := context.AfterFunc(ctx, func() { _ = out.Close() })
	_, err = out.Write(h.bytes())
	if err == nil {
		_, err = io.ReadFull(out, make([]byte, 1))
	}
	if !stop() {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, errors.Join(errUnreached, out.Close())
	}
	return out, nil
}

// accept calls handle for each incoming stream, in a goroutine of its own, and handle owns the stream. accept returns when the session
// and those calls have ended.
func (s *session) accept(handle func(*stream, header)) error {
	var handlers sync.WaitGroup
	defer handlers.Wait()
	defer s.close()
	slots := semaphore.NewWeighted(maxStreams)
	for {
		raw, err := s.mux.AcceptStream()
		if err != nil {
			return err
		}
		in := &stream{Stream: raw}
		if !slots.TryAcquire(1) {
			_ = in.Close() // its sender tries another hub
			continue
		}
		handlers.Go(func() {
			defer slots.Release(1)
			_ = in.SetReadDeadline(time.Now().Add(connectTime)) // never fails
			h, err := readHeader(in)
			if err != nil {
				_ = in.Close() // its sender gets no answer
				return
			}
			_ = in.SetReadDeadline(time.Time{})
			in.remote = h.node
			handle(in, h)
		})
	}
}

// send queues a packet, or drops it if the session has stalled.
func (s *session) send(p packet) {
	select {
	case s.queue <- p:
	default:
	}
}

// exchangePackets writes the queued packets to a stream, and passes those that it reads to receive. It ends with the session, and ends
// the session if the stream fails.
func (s *session) exchangePackets(over *stream, receive func(packet)) {
	var writing sync.WaitGroup
	defer writing.Wait()
	defer s.close()
	writing.Go(func() { s.writePackets(over, s.queue) })
	for {
		p, err := readPacket(over)
		if err != nil {
			return
		}
		receive(p)
	}
}

// writePackets writes a queue to a stream. It ends with the session, and ends the session if the stream fails.
func (s *session) writePackets(over *stream, queue <-chan packet) {
	defer s.close()
	var buf []byte
	for {
		select {
		case p := <-queue:
			buf = p.append(buf[:0])
			if _, err := over.Write(buf); err != nil {
				return
			}
		case <-s.mux.CloseChan():
			return
		}
	}
}

// stream is a net.Conn to the node with the placeholder remote.
type stream struct {
	*yamux.Stream
	remote netip.Addr
	sole   *session // exists for this stream alone, and ends with it; may be nil
}

func (s *stream) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(s.remote, 0))
}

// Close also ends pending reads and writes, which yamux would leave to the other end.
func (s *stream) Close() error {
	err := errors.Join(s.SetDeadline(time.Unix(1, 0)), s.Stream.Close())
	if s.sole != nil {
		s.sole.close()
	}
	return err
}

// confirm answers the header. After a failure it closes the stream and returns false.
func (s *stream) confirm() bool {
	_, err := s.Write([]byte{accepted})
	if err != nil {
		_ = s.Close() // the session has ended
	}
	return err == nil
}
