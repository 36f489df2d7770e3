package gossip_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/controlplane/gossip"
)

// logBuffer is a log that several goroutines may write to.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *logBuffer) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// freePort returns an address that is free for TCP and UDP. The port is below the range that the kernel gives to other
// sockets, and an abstract socket holds it against other test processes until the test ends.
func freePort(t *testing.T, ip string) netip.AddrPort {
	t.Helper()
	for {
		at := netip.AddrPortFrom(netip.MustParseAddr(ip), uint16(20000+rand.N(10000)))
		lock, err := net.Listen("unix", fmt.Sprint("@overlayd-test-port-", at.Port()))
		if err == nil {
			t.Cleanup(func() { _ = lock.Close() })
			err = checkFree(at)
		}
		if err == nil {
			return at
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Skipf("no sockets on %s: %v", ip, err)
		}
	}
}

func checkFree(at netip.AddrPort) error {
	tcp, err := net.Listen("tcp", at.String())
	if err != nil {
		return err
	}
	udp, err := net.ListenPacket("udp", at.String())
	if err != nil {
		return errors.Join(err, tcp.Close())
	}
	return errors.Join(tcp.Close(), udp.Close())
}

var fast = gossip.Timing{
	Probe: 200 * time.Millisecond, ProbeTimeout: 100 * time.Millisecond, Suspicion: 2 * time.Second,
	Gossip: 20 * time.Millisecond, PushPull: 500 * time.Millisecond,
}

// onSockets makes n nodes on real sockets.
func onSockets(t *testing.T, n int, ip string, log *slog.Logger) *cluster {
	c := &cluster{t: t}
	t.Cleanup(c.close)
	for i := range n {
		addr := freePort(t, ip)
		nd := &node{id: idOf(i), addr: addr, got: map[string]int{}, behind: map[string]gossip.Digest{}}
		cfg := nd.config()
		cfg.Bind, cfg.Timing, cfg.Log = []netip.AddrPort{addr}, fast, log
		nd.open(t, cfg)
		c.nodes = append(c.nodes, nd)
	}
	return c
}

// Joins, messages, key changes, leaves and Close run concurrently on real sockets, for the race detector.
func TestSockets(t *testing.T) {
	for _, ip := range []string{"127.0.0.1", "::1"} {
		t.Run(ip, func(t *testing.T) {
			defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
			var log logBuffer
			c := onSockets(t, 4, ip, log.logger())
			defer c.close()
			c.join()
			within(t, 20*time.Second, "all know each other", func() bool { return full(c.nodes) })
			var wg sync.WaitGroup
			for i, n := range c.nodes {
				wg.Go(func() {
					for k := range 30 {
						if err := n.Broadcast(message(100*i+k, 200)); err != nil {
							t.Error(err)
						}
						_, _ = n.Stats(), n.Members()
						time.Sleep(2 * time.Millisecond)
					}
				})
			}
			wg.Wait()
			within(t, 20*time.Second, "nearly all messages are everywhere", func() bool {
				for _, n := range c.nodes {
					if n.received() < 85 {
						return false
					}
				}
				return true
			})
			for _, step := range [][][]byte{{testKey(1), testKey(2)}, {testKey(2), testKey(1)}, {testKey(2)}} {
				for _, n := range c.nodes {
					if err := n.SetKeys(step); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(100 * time.Millisecond) // traffic under each set of keys
			}
			c.nodes[0].know(gossip.Digest{Index: 1})
			within(t, 20*time.Second, "the others are behind", func() bool {
				for _, n := range c.nodes[1:] {
					if len(n.behindWhom()) == 0 {
						return false
					}
				}
				return true
			})
			if err := c.nodes[3].Leave(5 * time.Second); err != nil {
				t.Fatal(err)
			}
			within(t, 20*time.Second, "a node has left", func() bool { return c.nodes[0].in(gossip.Left) == 1 })
			for _, secret := range []string{string(testKey(1)), string(testKey(2)), "\\x01\\x01", "without encryption"} {
				if strings.Contains(log.String(), secret) {
					t.Errorf("the log contains %q", secret)
				}
			}
		})
	}
}

func TestPortIsTaken(t *testing.T) {
	c := onSockets(t, 1, "127.0.0.1", nil)
	n := &node{id: idOf(5), addr: c.nodes[0].addr}
	cfg := n.config()
	cfg.Bind = []netip.AddrPort{n.addr}
	_, err := gossip.New(cfg)
	if !errors.Is(err, syscall.EADDRINUSE) || !strings.Contains(err.Error(), "choose another gossip port") {
		t.Errorf("opening a taken port: %v, want EADDRINUSE and what to do", err)
	}
}
