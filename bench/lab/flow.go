package lab

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overlayd/overlayd/bench/testbed"
)

const (
	flowChunk = 256 << 10 // bytes that are written or compared at once
	flowStamp = 4 << 10   // interval at which the stream offset is embedded, so that no two blocks are equal
	// flowPause between chunks limits a flow to about 100 Mb/s.
	flowPause = 20 * time.Millisecond
	// flowIdle is the idle timeout. It exceeds the kernel's backoff before the eighth transmission of a segment.
	flowIdle = time.Minute
)

// flow is a bidirectional TCP transfer between two endpoints. It verifies the received data and records the longest
// stall.
type flow struct {
	conns      [2]*net.TCPConn
	directions [2]direction // directions[0] is what conns[0] sends
	rest       time.Duration
	pumps      sync.WaitGroup
	stop       chan struct{}
	halt       func() bool // stops closing the connections on context cancellation

	mu  sync.Mutex
	err error // first error
}

// direction records what one end of a flow receives.
type direction struct {
	mu      sync.Mutex
	bytes   int64     // received
	since   time.Time // the last arrival, or the last mark if that was later
	longest time.Duration
	done    time.Time // time of EOF; zero until then
}

// startFlow connects and sends limit bytes in each direction, or indefinitely if limit is 0. Senders sleep for rest
// after each chunk.
func startFlow(ctx context.Context, from, to testbed.Station, at netip.Addr, limit int64, rest time.Duration) (*flow, error) {
	f := &flow{stop: make(chan struct{}), rest: rest}
	if err := f.connect(ctx, from, to, at); err != nil {
		f.close()
		return nil, fmt.Errorf("TCP from %s to %s: %w", from.Name(), to.Name(), err)
	}
	f.halt = context.AfterFunc(ctx, func() {
		f.fail(ctx.Err())
		f.close()
	})
	f.mark()
	for i := range f.conns {
		f.pumps.Go(func() {
			if err := f.send(f.conns[i], limit, byte(i)); err != nil {
				f.fail(fmt.Errorf("send: %w", err))
			}
		})
		f.pumps.Go(func() {
			if err := f.directions[i].receive(f.conns[1-i], byte(i)); err != nil {
				f.fail(fmt.Errorf("receive: %w", err))
				f.close()
			}
		})
	}
	return f, nil
}

// connect opens the connection, creating each socket inside its endpoint's namespace.
func (f *flow) connect(ctx context.Context, from, to testbed.Station, at netip.Addr) error {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	var ln net.Listener
	if err := to.Do(func() (err error) {
		ln, err = config.Listen(ctx, "tcp", netip.AddrPortFrom(at, 0).String())
		return err
	}); err != nil {
		return err
	}
	defer ln.Close()
	dialer := net.Dialer{Timeout: testbed.Patience}
	dialer.SetMultipathTCP(false)
	if err := from.Do(func() error {
		conn, err := dialer.DialContext(ctx, "tcp", ln.Addr().String())
		if err == nil {
			f.conns[0] = conn.(*net.TCPConn)
		}
		return err
	}); err != nil {
		return err
	}
	if err := ln.(*net.TCPListener).SetDeadline(time.Now().Add(testbed.Patience)); err != nil {
		return err
	}
	conn, err := ln.Accept()
	if err == nil {
		f.conns[1] = conn.(*net.TCPConn)
	}
	return err
}

func (f *flow) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.err = cmp.Or(f.err, err)
}

func (f *flow) close() {
	for _, c := range f.conns {
		if c != nil {
			_ = c.Close() // transfer errors are recorded elsewhere
		}
	}
}

// pattern returns the chunk that one side sends repeatedly. stamp makes each repetition unique.
func pattern(seed byte) []byte {
	buf := make([]byte, flowChunk)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(buf) // never fails
	return buf
}

// stamp writes stream offsets into a chunk that starts at offset at.
func stamp(chunk []byte, at int64) {
	for i := 0; i+8 <= len(chunk); i += flowStamp {
		binary.BigEndian.PutUint64(chunk[i:], uint64(at)+uint64(i))
	}
}

func (f *flow) send(conn *net.TCPConn, limit int64, seed byte) error {
	buf := pattern(seed)
	for n := int64(0); limit == 0 || n < limit; n += flowChunk {
		select {
		case <-f.stop:
			return conn.CloseWrite()
		default:
		}
		stamp(buf, n)
		part := buf
		if limit > 0 {
			part = buf[:min(flowChunk, limit-n)]
		}
		if err := conn.SetWriteDeadline(time.Now().Add(flowIdle)); err != nil {
			return err
		}
		if _, err := conn.Write(part); err != nil {
			return err
		}
		time.Sleep(f.rest)
	}
	return conn.CloseWrite()
}

func (d *direction) receive(conn net.Conn, seed byte) error {
	want, got := pattern(seed), make([]byte, flowChunk)
	stamp(want, 0)
	for at := 0; ; {
		if err := conn.SetReadDeadline(time.Now().Add(flowIdle)); err != nil {
			return err
		}
		n, err := conn.Read(got[:flowChunk-at])
		if !bytes.Equal(got[:n], want[at:at+n]) {
			return fmt.Errorf("the received data is corrupt after %d bytes", d.arrived(0))
		}
		total := d.arrived(n)
		at += n
		if at == flowChunk {
			at = 0
			stamp(want, total)
		}
		if errors.Is(err, io.EOF) {
			d.mu.Lock()
			d.done = time.Now()
			d.mu.Unlock()
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// arrived records n received bytes and returns the total.
func (d *direction) arrived(n int) int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n > 0 {
		now := time.Now()
		d.longest = max(d.longest, now.Sub(d.since))
		d.bytes, d.since = d.bytes+int64(n), now
	}
	return d.bytes
}

// mark restarts the stall measurement.
func (f *flow) mark() {
	for i := range f.directions {
		d := &f.directions[i]
		d.mu.Lock()
		d.since, d.longest = time.Now(), 0
		d.mu.Unlock()
	}
}

// pause returns the longest stall in either direction since the last mark, including an ongoing one.
func (f *flow) pause() time.Duration {
	var longest time.Duration
	for i := range f.directions {
		d := &f.directions[i]
		d.mu.Lock()
		longest = max(longest, d.longest)
		if d.done.IsZero() {
			longest = max(longest, time.Since(d.since))
		}
		d.mu.Unlock()
	}
	return longest
}

// arrived is how many bytes each direction has carried.
func (f *flow) arrived() (bytes [2]int64) {
	for i := range f.directions {
		bytes[i] = f.directions[i].arrived(0)
	}
	return bytes
}

// wait waits for the transfer to finish and returns the bytes per direction. The caller must call wait or end.
func (f *flow) wait() (bytes [2]int64, err error) {
	f.pumps.Wait()
	f.halt()
	f.close()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.arrived(), f.err
}

// end stops both senders and calls wait.
func (f *flow) end() (bytes [2]int64, err error) {
	close(f.stop)
	return f.wait()
}
