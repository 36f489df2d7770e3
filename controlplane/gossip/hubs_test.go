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

// site is a cluster of a hub, an ordinary worker, and homes behind NAT. Package tunnel cannot run in virtual time.
type site struct {
	*cluster
	hub, worker, home *node // home is the first of the homes
	ends              map[netip.Addr]*tunnelEnd

	resting atomic.Bool
	lossy   atomic.Bool  // the homes get only what their hub sends to its guests
	uplink  atomic.Int64 // packets and streams from and to the homes
}

type tunnelEnd struct {
	*site
	index       int
	self        netip.Addr
	packets     chan *memberlist.Packet
	streams     chan net.Conn
	cut         atomic.Bool // it has no connection
	unnoticed   atomic.Bool // the hub has not noticed that yet
	reconnected atomic.Pointer[time.Time]
}

func placeholderOf(index int) netip.Addr { return addr.Placeholder(uint64(index + 1)) }

func (s *site) end(index int) *tunnelEnd { return s.ends[placeholderOf(index)] }

func newSite(t *testing.T, homes int) *site {
	s := &site{ends: map[netip.Addr]*tunnelEnd{}}
	for i := range 2 + homes {
		end := &tunnelEnd{site: s, index: i, self: placeholderOf(i)}
		end.packets, end.streams = make(chan *memberlist.Packet, 256), make(chan net.Conn, 16)
		end.reconnect()
		s.ends[end.self] = end
	}
	connect := func(i int, c *gossip.Config) {
		end := s.end(i)
		c.Tunnel, c.Hubs = end, end
		if end.isHome() { // all its traffic takes the tunnel
			c.Rejoin = func() []netip.AddrPort { return []netip.AddrPort{addrOf(0)} }
			c.Addresses = func(_ string, to netip.AddrPort) []netip.AddrPort {
				return []netip.AddrPort{netip.AddrPortFrom(addr.Placeholder(uint64(to.Addr().As16()[15])), to.Port())}
			}
		}
	}
	s.cluster = newCluster(t, 2, connect)
	for i := 2; i < 2+homes; i++ {
		s.add(i, netip.AddrPortFrom(placeholderOf(i), 7790), connect)
	}
	s.hub, s.worker, s.home = s.nodes[0], s.nodes[1], s.nodes[2]
	s.join()
	within(t, 2*time.Minute, "all know each other", func() bool { return full(s.nodes) })
	s.resting.Store(true)
	time.Sleep(3 * time.Minute) // for the exchanges after a start
	return s
}

func (e *tunnelEnd) isHome() bool                       { return e.index >= 2 }
func (e *tunnelEnd) Packets() <-chan *memberlist.Packet { return e.packets }
func (e *tunnelEnd) Streams() <-chan net.Conn           { return e.streams }
func (e *tunnelEnd) Resting() bool                      { return e.isHome() && e.resting.Load() && !e.cut.Load() }
func (e *tunnelEnd) Passive() bool                      { return e.Resting() }
func (e *tunnelEnd) Allowance(netip.Addr) time.Duration { return 0 }
func (e *tunnelEnd) isHeard() bool                      { return !e.cut.Load() || e.unnoticed.Load() }

func (e *tunnelEnd) reconnect() {
	e.cut.Store(false)
	e.reconnected.Store(new(time.Now()))
}

func (e *tunnelEnd) Reconnected() time.Time {
	if !e.isHome() || e.cut.Load() {
		return time.Time{}
	}
	return *e.reconnected.Load()
}

func (e *tunnelEnd) reaches(to netip.Addr) bool {
	return !e.cut.Load() && !e.ends[to].cut.Load() && !e.lossy.Load()
}

func (e *tunnelEnd) take(from netip.Addr, packet []byte) {
	source := net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	select {
	case e.packets <- &memberlist.Packet{Buf: bytes.Clone(packet), From: source, Timestamp: time.Now()}:
	default:
	}
}

func (e *tunnelEnd) Send(to netip.Addr, packet []byte) {
	if e.reaches(to) {
		e.uplink.Add(1)
		e.ends[to].take(e.self, packet)
	}
}

func (e *tunnelEnd) DialGossip(ctx context.Context, to netip.Addr) (net.Conn, error) {
	if !e.reaches(to) {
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
	if !e.cut.Load() && e.ends[to].isHeard() {
		e.take(to, answer)
	}
}

func (e *tunnelEnd) Heard() (nodes []netip.Addr) {
	if e.index != 0 {
		return nil
	}
	for node, other := range e.ends {
		if other != e && other.isHeard() {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (e *tunnelEnd) Guests() []netip.Addr {
	return slices.DeleteFunc(e.Heard(), func(node netip.Addr) bool { return !e.ends[node].isHome() })
}

func (e *tunnelEnd) SendToGuests(packet []byte) {
	for _, node := range e.Guests() {
		e.uplink.Add(1)
		e.ends[node].take(e.self, packet)
	}
}

func (n *node) sees(other *node, state gossip.Kind) bool {
	return slices.ContainsFunc(n.Members(), func(m gossip.Member) bool { return m.NodeID == other.id && m.State == state })
}

func TestARestingNodeIsQuietAndAlive(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t, 1)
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
		s := newSite(t, 1)
		s.worker.stop()
		within(t, 30*time.Second, "both see the worker dead", func() bool {
			return s.hub.sees(s.worker, gossip.Dead) && s.home.sees(s.worker, gossip.Dead)
		})
	})
}

func TestARestingNodeHearsOfAChangeThatGossipMissed(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t, 1)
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
		s := newSite(t, 1)
		s.end(2).cut.Store(true)
		within(t, 30*time.Second, "the hub to see the home dead", func() bool { return s.hub.sees(s.home, gossip.Dead) })
		time.Sleep(5 * time.Minute)
		s.end(2).cut.Store(false)
		within(t, 30*time.Second, "all know each other", func() bool { return full(s.nodes) })
	})
}

// The hub's own probes get to each of 40 members once in 40 s.
func TestManyRestingNodesDelayNoSuspicion(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t, 40)
		for _, i := range []int{1, 10, 20, 30} {
			s.nodes[i].stop()
			s.end(i).cut.Store(true)
			within(t, 3*time.Second, "the hub to suspect a silent node", func() bool { return s.hub.sees(s.nodes[i], gossip.Suspect) })
			within(t, 45*time.Second, "a home to see it dead", func() bool { return s.home.sees(s.nodes[i], gossip.Dead) })
		}
	})
}

// The outage is shorter than the silence that the home has announced, so the hub has no reason to revive it.
func TestAnOutageLeavesNoLiveMemberDead(t *testing.T) {
	virtual(t, func(t *testing.T) {
		s := newSite(t, 20)
		line := s.end(2)
		line.unnoticed.Store(true)
		line.cut.Store(true)
		within(t, time.Minute, "the home to take a member for dead", func() bool {
			return slices.ContainsFunc(s.nodes, func(n *node) bool { return s.home.sees(n, gossip.Dead) })
		})
		time.Sleep(5 * time.Second) // its reports of that are lost
		line.reconnect()
		within(t, 20*time.Second, "all know each other", func() bool { return full(s.nodes) })
	})
}
