package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// Transport is the protocol of a round trip.
type Transport uint8

// The transports.
const (
	OverTCP Transport = iota
	OverUDP
)

// RoundTripConfig configures RoundTrip.
type RoundTripConfig struct {
	From, To  Namespace
	Address   netip.Addr // of To
	Transport Transport
	Size      int // bytes of request and of response, over UDP at least 8; 0 = 64
	Warmup    int // round trips before the measurement; 0 = 100
	Count     int // round trips measured; 0 = as many as fit in Duration
	Duration  time.Duration
}

// Latency summarises round-trip times.
type Latency struct {
	Count          int
	Lost           int // unanswered UDP requests, which the times exclude
	Min, Mean, Max time.Duration
	P50, P99, P999 time.Duration
}

// responseTimeout is the timeout for a TCP handshake or response.
const responseTimeout = 5 * time.Second

// errClosed means that the other end has closed a connection in an orderly way.
var errClosed = errors.New("receive: the connection was closed")

// udpTimeout is the time after which a UDP request counts as lost.
const udpTimeout = 500 * time.Millisecond

// RoundTrip measures request-response latency with one request in flight.
func RoundTrip(ctx context.Context, c RoundTripConfig) (Latency, error) {
	c.Size, c.Warmup = cmp.Or(c.Size, 64), cmp.Or(c.Warmup, 100)
	if c.Transport == OverUDP {
		c.Size = max(c.Size, 8) // room for a sequence number, which identifies late responses
	}
	c.Duration = cmp.Or(c.Duration, time.Second)
	open := openTCPPair
	if c.Transport == OverUDP {
		open = openUDPPair
	}
	client, server, err := open(ctx, c)
	if err != nil {
		return Latency{}, fmt.Errorf("round trips to %v: %w", c.Address, err)
	}
	defer unix.Close(client)
	defer unix.Close(server)
	answering, stop := context.WithCancel(ctx)
	answered := make(chan error, 1)
	go func() {
		if c.Transport == OverUDP {
			answered <- echo(answering, server)
		} else {
			answered <- answer(answering, server, c.Size)
		}
	}()
	times, lost, err := measure(ctx, c, client)
	l := Latency{Lost: lost}
	l.summarise(times)
	stop()
	if err := cmp.Or(err, <-answered); err != nil {
		return l, fmt.Errorf("round trips to %v: %w", c.Address, err)
	}
	return l, nil
}

func measure(ctx context.Context, c RoundTripConfig, fd int) (times []time.Duration, lost int, _ error) {
	defer addProcessor()()
	expected := cmp.Or(c.Count, int(c.Duration/(10*time.Microsecond))) // assumes that no round trip is faster
	times = make([]time.Duration, 0, expected)
	out, in := make([]byte, c.Size), make([]byte, c.Size)
	var begin time.Time
	for i := 0; ; i++ {
		if i == c.Warmup {
			begin = time.Now()
			lost = 0
		}
		if i >= c.Warmup {
			countReached := c.Count > 0 && i-c.Warmup >= c.Count
			timeIsUp := c.Count == 0 && i > c.Warmup && time.Since(begin) >= c.Duration
			if countReached || timeIsUp {
				break
			}
		}
		for j := range min(8, len(out)) {
			out[j] = byte(i >> (8 * j))
		}
		start := time.Now()
		ok, err := exchange(ctx, c.Transport, fd, out, in)
		took := time.Since(start)
		switch {
		case err != nil:
			return nil, lost, err
		case !ok:
			lost++
		case i >= c.Warmup:
			times = append(times, took)
		}
	}
	return times, lost, nil
}

// exchange does one round trip. It returns false if a UDP datagram was lost.
func exchange(ctx context.Context, over Transport, fd int, out, in []byte) (bool, error) {
	if over == OverTCP {
		if err := writeAll(ctx, directWrite, fd, out); err != nil {
			return false, err
		}
		if err := readAll(ctx, directRead, fd, in, responseTimeout); err != nil {
			return false, err
		}
		if string(in) != string(out) {
			return false, ErrMismatch
		}
		return true, nil
	}
	if err := unix.Send(fd, out, 0); err != nil && !again(err) && !unreachable(err) {
		return false, fmt.Errorf("send: %w", err)
	}
	for deadline := time.Now().Add(udpTimeout); ; {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		over := time.Now().After(deadline) // before the read: see stream.receive
		n, _, err := unix.Recvfrom(fd, in, 0)
		switch {
		case again(err), unreachable(err):
			if over {
				return false, nil
			}
		case err != nil:
			return false, fmt.Errorf("receive: %w", err)
		case string(in[:n]) == string(out): // anything else is a late response
			return true, nil
		}
	}
}

// answer echoes messages of size bytes on a TCP connection.
func answer(ctx context.Context, fd, size int) error {
	defer addProcessor()()
	buf := make([]byte, size)
	for ctx.Err() == nil {
		// Only the client has a timeout.
		if err := readAll(ctx, directRead, fd, buf, 0); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		if err := writeAll(ctx, directWrite, fd, buf); err != nil {
			return err
		}
	}
	return nil
}

// readAll fills b. With a timeout of 0, it waits until ctx ends.
func readAll(ctx context.Context, read transfer, fd int, b []byte, timeout time.Duration) error {
	var deadline time.Time
	for len(b) > 0 {
		n, err := read(fd, b)
		switch {
		case err == nil && n == 0:
			return errClosed
		case err == nil:
			b = b[n:]
		case !again(err):
			return fmt.Errorf("receive: %w", err)
		case ctx.Err() != nil:
			return ctx.Err()
		case timeout > 0 && deadline.IsZero():
			deadline = time.Now().Add(timeout)
		case timeout > 0 && time.Now().After(deadline):
			return fmt.Errorf("%w for %v", ErrStalled, timeout)
		}
	}
	return nil
}

func writeAll(ctx context.Context, write transfer, fd int, b []byte) error {
	for len(b) > 0 {
		n, err := write(fd, b)
		switch {
		case err == nil:
			b = b[n:]
		case !again(err):
			return fmt.Errorf("send: %w", err)
		case ctx.Err() != nil:
			return ctx.Err()
		}
	}
	return nil
}

// openTCPPair opens a connection with blocking sockets at both ends, without Nagle's delay.
func openTCPPair(ctx context.Context, c RoundTripConfig) (client, server int, err error) {
	ln, at, err := openListener(c.To, c.Address, 1)
	if err != nil {
		return -1, -1, err
	}
	defer unix.Close(ln)
	client, err = openSocket(c.From, c.Address, unix.SOCK_STREAM, 0, func(fd int) error {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
			return err
		}
		return connect(ctx, fd, at, responseTimeout)
	})
	if err != nil {
		return -1, -1, err
	}
	for {
		server, _, err = unix.Accept4(ln, unix.SOCK_CLOEXEC)
		if err == nil {
			break
		}
		if !again(err) || ctx.Err() != nil {
			unix.Close(client)
			return -1, -1, fmt.Errorf("accept: %w", err)
		}
	}
	tv := unix.NsecToTimeval(int64(wake))
	_ = unix.SetsockoptTimeval(server, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv) // Linux also inherits this from the listener
	_ = unix.SetsockoptInt(server, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)      // cannot fail on a TCP socket
	return client, server, nil
}

// connect waits for a TCP connection.
func connect(ctx context.Context, fd int, at netip.AddrPort, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		switch err := unix.Connect(fd, sockaddr(at)); err {
		case nil, unix.EISCONN:
			return nil
		case unix.EINPROGRESS, unix.EALREADY, unix.EINTR, unix.EAGAIN: // SO_SNDTIMEO expired; the handshake continues
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("connect to %v: %w", at, unix.ETIMEDOUT)
			}
		default:
			return fmt.Errorf("connect to %v: %w", at, err)
		}
	}
}

func openUDPPair(_ context.Context, c RoundTripConfig) (client, server int, err error) {
	var at netip.AddrPort
	server, err = openSocket(c.To, c.Address, unix.SOCK_DGRAM, 0, func(fd int) (err error) {
		at, err = bindTo(fd, c.Address)
		return err
	})
	if err != nil {
		return -1, -1, err
	}
	client, err = openSocket(c.From, c.Address, unix.SOCK_DGRAM, 0, func(fd int) error {
		return unix.Connect(fd, sockaddr(at))
	})
	if err != nil {
		unix.Close(server)
		return -1, -1, err
	}
	return client, server, nil
}

// summarise sorts the times and computes the quantiles.
func (l *Latency) summarise(times []time.Duration) {
	l.Count = len(times)
	if l.Count == 0 {
		return
	}
	slices.Sort(times)
	var sum time.Duration
	for _, t := range times {
		sum += t
	}
	at := func(q float64) time.Duration { return times[min(len(times)-1, int(q*float64(len(times))))] }
	l.Min, l.Max, l.Mean = times[0], times[len(times)-1], sum/time.Duration(len(times))
	l.P50, l.P99, l.P999 = at(0.50), at(0.99), at(0.999)
}
