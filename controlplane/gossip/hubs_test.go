//go:build !race

package gossip_test

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

// site is a cluster whose first node is the hub, and whose last one is behind NAT. Package tunnel cannot run in virtual time.
type site struct {
	*cluster
	hub, worker, home *node
	ends              map[netip.Addr]*tunnelEnd

	resting atomic.Bool
	cut     atomic.Bool  // the home has no connection
	lossy   atomic.Bool  // the home gets only what its hub sends to its guests
	uplink  atomic.Int64 // packets and streams from and to the home
}

var homeAddress = netip.AddrPortFrom(addr.Placeholder(3), 7790)

type tunnelEnd struct {
	*site
	self    netip.Addr
	packets chan *memberlist.Packet
	streams chan net.Conn
}

func newSite(t *testing.T) *site {
	s := &site{ends: map[netip.Addr]*tunnelEnd{}}
	for i := range uint64(3) {
		self := addr.Placeholder(i + 1)
		s.ends[self] = &tunnelEnd{s, self, make(chan *memberlist.Packet, 256), make(chan net.Conn, 16)}
	}
	connect := func(i int, c *gossip.Config) {
		end := s.ends[addr.Placeholder(uint64(i+1))]
		c.Tunnel, c.Hubs = end, end
		if end.isHome() { // all its traffic takes the tunnel
			c.Addresses = func(_ string, to netip.AddrPort) []netip.AddrPort {
				return []netip.AddrPort{netip.AddrPortFrom(addr.Placeholder(uint64(to.Addr().As16()[15])), to.Port())}
			}
		}
	}
	s.cluster = newCluster(t, 2, connect)
	s.hub, s.worker, s.home = s.nodes[0], s.nodes[1], s.add(2, homeAddress, connect)
	s.join()
	within(t, time.Minute, "all know each other", func() bool { return full(s.nodes) })
	s.resting.Store(true)
	time.Sleep(3 * time.Minute) // for the exchanges after a start
	return s
}

func (e *tunnelEnd) isHome() bool                       { return e.self == homeAddress.Addr() }
func (e *tunnelEnd) Packets() <-chan *memberlist.Packet { return e.packets }
func (e *tunnelEnd) Streams() <-chan net.Conn           { return e.streams }
func (e *tunnelEnd) Resting() bool                      { return e.isHome() && e.resting.Load() && !e.cut.Load() }
func (e *tunnelEnd) Passive() bool                      { return e.Resting() }
func (e *tunnelEnd) Allowance(netip.Addr) time.Duration { return 0 }

func (e *tunnelEnd) take(from netip.Addr, packet []byte) {
	source := net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	select {
	case e.packets <- &memberlist.Packet{Buf: bytes.Clone(packet), From: source, Timestamp: time.Now()}:
	default:
	}
}

func (e *tunnelEnd) Send(to netip.Addr, packet []byte) {
	if !e.cut.Load() && !e.lossy.Load() {
		e.uplink.Add(1)
		e.ends[to].take(e.self, packet)
	}
}

func (e *tunnelEnd) DialGossip(ctx context.Context, to netip.Addr) (net.Conn, error) {
	if e.cut.Load() || e.lossy.Load() {
		return nil, net.ErrClosed
	}
	e.uplink.Add(1)
	var network virtualtest.Network
	at := netip.AddrPortFrom(to, 1)
	listener, err := network.Listen(at)
	if err != nil {
		return nil, err
	}
	go func() {
		defer listener.Close()
		if far, err := listener.Accept(); err == nil {
			e.ends[to].streams <- far
		}
	}()
	return network.DialFrom(ctx, e.self, at.String())
}

func (e *tunnelEnd) Probe(to netip.Addr, _, answer []byte) {
	if !e.cut.Load() {
		e.take(to, answer)
	}
}

func (e *tunnelEnd) Guests() []netip.Addr {
	if e.self != addr.Placeholder(1) || e.cut.Load() {
		return nil
	}
	return []netip.Addr{homeAddress.Addr()}
}

func (e *tunnelEnd) SendToGuests(packet []byte) {
	e.uplink.Add(1)
	e.ends[homeAddress.Addr()].take(e.self, packet)
}

func (n *node) sees(other *node, state gossip.Kind) bool {
	return slices.ContainsFunc(n.Members(), func(m gossip.Member) bool { return m.NodeID == other.id && m.State == state })
}

func TestARestingNodeIsQuietAndAlive(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t)
		before := s.uplink.Load()
		time.Sleep(time.Hour)
		if used := s.uplink.Load() - before; used == 0 || used > 3 {
			t.Errorf("%d packets and streams in an hour, want the two exchanges", used)
		}
		for _, n := range s.nodes {
			n.mu.Lock()
			if slices.ContainsFunc(n.events, func(e gossip.Event) bool { return e.Kind != gossip.Alive }) {
				t.Errorf("%s has seen %v", n.id, n.events)
			}
			n.mu.Unlock()
			if malformed := n.Stats().RejectedMalformed; malformed > 0 {
				t.Errorf("%s has rejected %d messages", n.id, malformed)
			}
		}
	})
}

// The hub asks the home for an indirect ping, which must not be answered in the worker's place.
func TestARestingNodeHidesNoFailure(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t)
		s.worker.stop()
		within(t, 30*time.Second, "both see the worker dead", func() bool {
			return s.hub.sees(s.worker, gossip.Dead) && s.home.sees(s.worker, gossip.Dead)
		})
	})
}

func TestARestingNodeHearsOfAChangeThatGossipMissed(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t)
		s.lossy.Store(true)
		s.hub.mu.Lock()
		s.hub.digest = gossip.Digest{Index: 7, Sum: 1}
		s.hub.mu.Unlock()
		within(t, 2*time.Second, "the home to know that it is behind", func() bool {
			s.home.mu.Lock()
			defer s.home.mu.Unlock()
			return s.home.behind[s.hub.id].Index == 7
		})
	})
}

func TestAHubRevivesARestingNode(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t)
		s.cut.Store(true)
		within(t, 30*time.Second, "the hub to see the home dead", func() bool { return s.hub.sees(s.home, gossip.Dead) })
		time.Sleep(5 * time.Minute)
		s.cut.Store(false)
		within(t, 30*time.Second, "all know each other", func() bool { return full(s.nodes) })
	})
}
