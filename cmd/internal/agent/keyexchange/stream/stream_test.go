package stream

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

var left, right = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

// line connects two hosts. It delays, loses, repeats and reorders segments.
type line struct {
	delay time.Duration
	loss  float64

	mu     sync.Mutex
	random *rand.Rand
	hosts  map[netip.Addr]*Mux
	sent   map[netip.Addr][][]byte // by sender
}

func newLine(seed uint64, roundTrip time.Duration, loss float64) *line {
	l := &line{
		delay: roundTrip / 2, loss: loss, random: rand.New(rand.NewPCG(seed, 0)),
		hosts: map[netip.Addr]*Mux{}, sent: map[netip.Addr][][]byte{},
	}
	l.start(left)
	l.start(right)
	return l
}

func (l *line) start(self netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hosts[self] = New(func(to netip.Addr, b []byte) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.sent[self] = append(l.sent[self], b)
		delay := l.delay + time.Duration(len(l.sent[self]))*time.Microsecond
		deliver := func() { l.host(to).Receive(self, b) }
		if l.random.Float64() >= l.loss {
			time.AfterFunc(delay, deliver)
		}
		if l.random.Float64() < l.loss/4 {
			time.AfterFunc(2*delay, deliver)
		}
	})
}

func (l *line) host(a netip.Addr) *Mux {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hosts[a]
}

func (l *line) take(sender netip.Addr) [][]byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer delete(l.sent, sender)
	return l.sent[sender]
}

// converse exchanges flights of the sizes of a TLS handshake with one request.
func (l *line) converse(t *testing.T) {
	t.Helper()
	flights := [][]byte{make([]byte, 1500), make([]byte, 2600), make([]byte, 1200), make([]byte, 80)}
	for _, f := range flights {
		_, _ = rand.NewChaCha8([32]byte{byte(len(f))}).Read(f)
	}
	speak := func(c io.ReadWriteCloser, turn int) {
		defer c.Close()
		for i, f := range flights {
			var err error
			got := slices.Clone(f)
			if i%2 == turn {
				_, err = c.Write(f)
			} else {
				clear(got)
				_, err = io.ReadFull(c, got)
			}
			if err != nil || !bytes.Equal(got, f) {
				t.Errorf("flight %d does not pass unchanged: %v", i, err)
				return
			}
		}
	}
	var both sync.WaitGroup
	defer both.Wait()
	both.Go(func() {
		if c, err := l.host(right).Accept(t.Context()); err == nil {
			speak(c, 1)
		}
	})
	c, err := l.host(left).Dial(t.Context(), right)
	if err != nil {
		t.Fatal(err)
	}
	speak(c, 0)
}

func TestSlowAndLossyLine(t *testing.T) {
	for seed := range uint64(100) {
		virtualtest.Run(t, func(t *testing.T) { newLine(seed, 5*time.Second, 0.15).converse(t) })
	}
}

func TestThreeRoundTripsAndThenSilence(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		l, began := newLine(0, 20*time.Millisecond, 0), time.Now()
		l.converse(t)
		if took := time.Since(began); took > 61*time.Millisecond {
			t.Errorf("it takes %v", took)
		}
		l.take(left)
		l.take(right)
		time.Sleep(2 * lifetime)
		synctest.Wait()
		if n := len(l.take(left)) + len(l.take(right)); n > 0 || len(l.host(right).accepted) > 0 {
			t.Errorf("%d segments follow, and %d streams are left", n, len(l.host(right).accepted))
		}
	})
}

func TestReplayOpensNothing(t *testing.T) {
	virtualtest.Run(t, func(t *testing.T) {
		l := newLine(0, time.Second, 0)
		l.converse(t)
		time.Sleep(2 * lifetime)
		l.take(right)
		for _, b := range l.take(left) {
			l.host(right).Receive(left, b)
			if answers := l.take(right); len(answers) != 1 || len(answers[0]) > len(b) {
				t.Fatalf("a segment of %d bytes gets the answers %x", len(b), answers)
			}
		}
		if len(l.host(right).accepted) > 0 {
			t.Error("a stream is open")
		}
		l.converse(t)
	})
}

func TestEnds(t *testing.T) {
	for want, event := range map[error]func(*line, context.CancelFunc){
		errLost:          func(l *line, _ context.CancelFunc) { l.start(right) },
		errExpired:       func(*line, context.CancelFunc) {},
		context.Canceled: func(_ *line, cancel context.CancelFunc) { cancel() },
	} {
		virtualtest.Run(t, func(t *testing.T) {
			l := newLine(0, time.Second, 0)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			c, err := l.host(left).Dial(ctx, right)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Write(make([]byte, maxBytes+1)); !errors.Is(err, errTooLong) {
				t.Errorf("a long write returns %v", err)
			}
			time.Sleep(5 * time.Second)
			event(l, cancel)
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, want) {
				t.Errorf("Read returns %v, want %v", err, want)
			}
		})
	}
}

// FuzzReceive passes any segment to an open stream.
func FuzzReceive(f *testing.F) {
	id := ids{dialer: 1, acceptor: 2}
	f.Add(segment{ids: id, fromDialer: true, poll: true, received: 9999, data: []byte("data")}.encode())
	f.Add(segment{ids: id, offset: maxBytes, data: []byte("data")}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		m := New(func(netip.Addr, []byte) {})
		defer m.Forget(left)
		for _, c := range []*conn{m.open(left, true, id), m.open(left, false, id)} {
			_, _ = c.Write(make([]byte, 1000))
			m.Receive(left, b)
			if len(c.in) > maxBytes || c.acked > len(c.out) {
				t.Errorf("it holds %d bytes, and %d of %d are acknowledged", len(c.in), c.acked, len(c.out))
			}
		}
	})
}
