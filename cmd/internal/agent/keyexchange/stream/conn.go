package stream

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
)

const (
	// maxBytes limits each direction of a stream. A handshake between two nodes has about 3,000.
	maxBytes = 16 << 10
	// lifetime limits a stream. A request over TLS takes three round trips, which may last 5 s each and lose segments.
	lifetime = time.Minute
	// The dialer repeats itself after firstRepeat, and then slows down to lastRepeat.
	firstRepeat = 250 * time.Millisecond
	lastRepeat  = 2 * time.Second
)

var (
	errTooLong  = fmt.Errorf("a stream carries at most %d bytes", maxBytes)
	errExpired  = fmt.Errorf("the peer has not finished within %v", lifetime)
	errLost     = errors.New("the peer has lost the stream, as by a restart")
	errReplaced = errors.New("a newer stream has replaced this one")
)

// conn is one end of a stream. Its Mux's lock guards it.
type conn struct {
	ids
	mux     *Mux
	peer    netip.Addr
	dialed  bool
	changed *sync.Cond
	expiry  *time.Timer
	polled  time.Time // when the acceptor last answered a poll

	out   []byte // all that was written
	acked int    // bytes of out that the peer has
	in    []byte // all that has arrived in order
	read  int    // bytes of in that Read has returned
	err   error  // why it has ended; nil = it is open
}

// end fails all further calls, and takes the stream out of its Mux.
func (c *conn) end(why error) {
	if c.err != nil {
		return
	}
	c.err = why
	c.expiry.Stop()
	delete(c.mux.table(c.dialed), c.peer)
	c.changed.Broadcast()
}

// transmit sends what was written from an offset on, or a bare header if that is nothing.
func (c *conn) transmit(offset int, poll bool) {
	for {
		end := min(offset+maxData, len(c.out))
		last := end == len(c.out)
		s := segment{ids: c.ids, fromDialer: c.dialed, poll: poll && last, offset: offset, received: len(c.in), data: c.out[offset:end]}
		c.mux.send(c.peer, s.encode())
		if last {
			return
		}
		offset = end
	}
}

// repeat makes both ends send all that the other has not acknowledged, now and then again until the stream ends.
func (c *conn) repeat(pause time.Duration) {
	if c.err != nil {
		return
	}
	c.transmit(c.acked, true)
	c.mux.after(pause, func() { c.repeat(min(2*pause, lastRepeat)) })
}

// receive handles a segment of this stream. Data after a gap is dropped, and comes again.
func (c *conn) receive(s segment) {
	c.acked = max(c.acked, min(s.received, len(c.out)))
	if known := len(c.in) - s.offset; known >= 0 && known < len(s.data) {
		c.in = append(c.in, s.data[known:]...)
		c.changed.Broadcast()
	}
	if s.poll && !c.dialed && time.Since(c.polled) >= firstRepeat { // anyone on the path can repeat a poll
		c.polled = time.Now()
		c.transmit(c.acked, false)
	}
}

func (c *conn) Read(b []byte) (int, error) {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	for c.read == len(c.in) {
		if c.err != nil {
			return 0, c.err
		}
		c.changed.Wait()
	}
	n := copy(b, c.in[c.read:])
	c.read += n
	return n, nil
}

// Write never blocks.
func (c *conn) Write(b []byte) (int, error) {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	if c.err != nil {
		return 0, c.err
	}
	if len(c.out)+len(b) > maxBytes {
		return 0, errTooLong
	}
	c.out = append(c.out, b...)
	c.transmit(len(c.out)-len(b), false)
	return len(b), nil
}

// Close ends a dialed stream. An accepted one stays for the rest of its lifetime, because the dialer may ask for the last bytes again.
func (c *conn) Close() error {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	if c.dialed {
		c.end(net.ErrClosed)
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return &net.IPAddr{} }
func (c *conn) RemoteAddr() net.Addr { return &net.IPAddr{IP: c.peer.AsSlice()} }

// The lifetime is the only deadline.

func (*conn) SetDeadline(time.Time) error      { return os.ErrNoDeadline }
func (*conn) SetReadDeadline(time.Time) error  { return os.ErrNoDeadline }
func (*conn) SetWriteDeadline(time.Time) error { return os.ErrNoDeadline }
