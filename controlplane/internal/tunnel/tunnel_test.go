package tunnel

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// limit is the timeout for steps that take a few seconds at most.
const limit = time.Minute

// cluster has tunnels on a network in memory. It runs in real time, because yamux shares timers between all its sessions.
type cluster struct {
	t       *testing.T
	network virtualtest.Network
	creds   *identity.Current // of all nodes; a hub knows a node by its address
	hubs    []string
}

type node struct {
	*Tunnel
	stop      func()
	inUse     atomic.Bool
	datagrams chan datagram

	mu      sync.Mutex
	source  netip.Addr
	refuses bool // new connections fail
	dials   int
}

func id(n byte) string          { return fmt.Sprintf("%016x", n) }
func address(n byte) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, n}) }

// newCluster starts the nodes 1 to hubs as hubs.
func newCluster(t *testing.T, hubs byte) (*cluster, []*node) {
	t.Parallel()
	authority, err := identity.NewAuthority(id(255), time.Now())
	must(t, err)
	key, err := identity.NewKey()
	must(t, err)
	csr, err := key.CSR()
	must(t, err)
	cert, err := authority.Issue(csr, id(255), statev1.Role_ROLE_WORKER, time.Now())
	must(t, err)
	creds, err := identity.NewCredentials(key, cert, authority.CertificateDER())
	must(t, err)
	c := &cluster{t: t, creds: identity.NewCurrent(creds)}
	for n := range hubs {
		c.hubs = append(c.hubs, id(n+1))
	}
	var started []*node
	for n := range hubs {
		started = append(started, c.start(n+1))
	}
	return c, started
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start runs a node whose control port writes the caller's address, and then echoes.
func (c *cluster) start(number byte) *node {
	n := &node{source: address(number), datagrams: make(chan datagram, 4096)}
	n.inUse.Store(true)
	n.Tunnel = New(Config{Self: id(number), Log: slog.New(slog.DiscardHandler), InUse: n.inUse.Load, Receive: n.receive, Connect: func(ctx context.Context, hub string) (*tls.Conn, error) {
		n.mu.Lock()
		source, refuses := n.source, n.refuses
		n.dials++
		n.mu.Unlock()
		if refuses {
			return nil, io.ErrUnexpectedEOF
		}
		raw, err := c.network.DialFrom(ctx, source, netip.AddrPortFrom(address(placeholderOf(hub).As16()[15]), 1).String())
		if err != nil {
			return nil, err
		}
		return tls.Client(raw, c.creds.ClientTLS(identity.Expect{})), nil
	}})
	n.settle = 0
	n.SetHubs(c.hubs, true)
	listener, err := c.network.Listen(netip.AddrPortFrom(address(number), 1))
	must(c.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		n.Run(ctx, func(conn net.Conn) {
			defer conn.Close()
			fmt.Fprint(conn, conn.RemoteAddr())
			_, _ = io.Copy(conn, conn)
		})
	})
	running.Go(func() {
		for raw, err := listener.Accept(); err == nil; raw, err = listener.Accept() {
			caller := id(netip.MustParseAddrPort(raw.RemoteAddr().String()).Addr().As4()[3])
			running.Go(func() { n.Serve(ctx, tls.Server(raw, c.creds.ServerTLS()), caller) })
		}
	})
	n.stop = sync.OnceFunc(func() { cancel(); listener.Close(); running.Wait() })
	c.t.Cleanup(n.stop)
	return n
}

func (c *cluster) until(what string, f func() bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	if !loop.Until(ctx, 10*time.Millisecond, f) {
		c.t.Fatalf("waited in vain for %s", what)
	}
}

// calls reports whether a stream carries more than a window in both directions, and names its sender.
func calls(from, to *node) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	conn, err := from.Dial(ctx, to.self, Control)
	if err != nil {
		return false
	}
	var writing sync.WaitGroup
	defer writing.Wait()
	defer conn.Close()
	data := make([]byte, 600<<10)
	rand.Read(data)
	writing.Go(func() { _, _ = conn.Write(data) })
	want := append([]byte(netip.AddrPortFrom(from.self, 0).String()), data...)
	got := make([]byte, len(want))
	_, err = io.ReadFull(conn, got)
	return err == nil && bytes.Equal(got, want)
}

func (n *node) linkCount() int {
	n.Tunnel.mu.Lock()
	defer n.Tunnel.mu.Unlock()
	return len(n.links)
}

func TestStreams(t *testing.T) {
	c, hubs := newCluster(t, 2)
	all := append(hubs, c.start(10), c.start(11))
	for _, from := range all {
		for _, to := range all {
			if from != to {
				c.until("a call", func() bool { return calls(from, to) })
			}
		}
	}
	for _, to := range []netip.Addr{placeholderOf(id(99)), all[2].self} {
		if _, err := all[2].Dial(t.Context(), to, Control); err == nil {
			t.Errorf("a stream reaches %v", to)
		}
	}
}

func TestPacketsArriveOnceWithoutOneHub(t *testing.T) {
	c, hubs := newCluster(t, 2)
	a, b := c.start(10), c.start(11)
	c.until("the sessions", func() bool { return a.linkCount() == 2 && b.linkCount() == 2 })
	for i := range 100 {
		if i == 50 {
			hubs[0].stop()
		}
		a.Send(b.self, fmt.Append(nil, i))
		select {
		case p := <-b.Packets():
			if string(p.Buf) != fmt.Sprint(i) || p.From.String() != netip.AddrPortFrom(a.self, 0).String() {
				t.Fatalf("packet %d arrives as %q from %v", i, p.Buf, p.From)
			}
		case <-time.After(limit):
			t.Fatalf("packet %d is lost", i)
		}
	}
	c.until("a call through the other hub", func() bool { return calls(a, b) })
}

// The old connection falls silent without an error, and the hub still has it when the new one comes.
func TestNewPublicAddress(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a := c.start(10)
	c.until("a call", func() bool { return calls(hubs[0], a) })
	old := hubs[0].guest(a.self)
	a.mu.Lock()
	a.source = netip.AddrFrom4([4]byte{198, 51, 100, 10})
	a.mu.Unlock()
	c.network.Partition(map[netip.Addr]int{address(10): 1})
	c.until("a call to the new address", func() bool { return calls(hubs[0], a) })
	if hubs[0].guest(a.self) == old {
		t.Error("the hub uses the old session")
	}
}

func TestANewSessionReplacesOthers(t *testing.T) {
	hub, node := New(Config{Self: id(1)}), placeholderOf(id(10))
	var all []*guest
	for started := range int64(maxGuests) { // clones, or earlier daemons
		all = append(all, &guest{node: node, started: started})
		if replaced := hub.admit(all[started]); len(replaced) > 0 {
			t.Errorf("the session of daemon %d replaces %v", started, replaced)
		}
	}
	if replaced := hub.admit(&guest{node: node, started: 2}); !slices.Equal(replaced, []*guest{all[0], all[2]}) {
		t.Errorf("a second session of one daemon replaces %v, want the oldest and that daemon's", replaced)
	}
}

func TestSendNeverBlocks(t *testing.T) {
	tunnel, stalled := New(Config{Self: id(1)}), &session{queue: make(chan packet, maxQueued)}
	tunnel.links[placeholderOf(id(2))] = &link{session: stalled}
	for i := range 2 * maxQueued {
		tunnel.Send(placeholderOf(id(3)), []byte("ping"))
		tunnel.takePacket(packet{placeholderOf(id(3)), fmt.Append(nil, i)})
	}
	if len(stalled.queue) != maxQueued || len(tunnel.packets) != maxQueued {
		t.Errorf("%d packets wait for the session, and %d for gossip", len(stalled.queue), len(tunnel.packets))
	}
}

func TestNoHubsNoSessions(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a := c.start(10)
	c.until("the session", a.Connected)
	a.SetHubs(nil, true)
	c.until("the session to end", func() bool { return !a.Connected() && hubs[0].guest(a.self) == nil })
}

// A full uplink may pass nothing for a while, and no new connection either.
func TestASilentSessionStaysUntilItIsReplaced(t *testing.T) {
	c, hubs := newCluster(t, 1)
	a := c.start(10)
	c.until("a call", func() bool { return calls(hubs[0], a) })
	old := hubs[0].guest(a.self)
	a.mu.Lock()
	a.refuses, a.dials = true, 0
	a.mu.Unlock()
	c.network.Partition(map[netip.Addr]int{address(10): 1})
	c.until("attempts to replace the session", func() bool {
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.dials > 1
	})
	if a.Connected() || a.Passive() {
		t.Error("a node relies on a silent session")
	}
	c.network.Partition(nil)
	c.until("a call", func() bool { return calls(hubs[0], a) })
	if hubs[0].guest(a.self) != old {
		t.Error("the session has ended")
	}
	c.until("the timeouts of both ends to follow the round trip", func() bool {
		return a.Allowance(hubs[0].self) > roundTrips*time.Second && hubs[0].Allowance(a.self) > roundTrips*time.Second && a.Passive()
	})
}
