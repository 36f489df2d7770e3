package controlplane

import (
	"context"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/gossip/gossiptest"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
)

// Gossip keys that arrive while the gossip opens are used by the new instance.
func TestKeysWhileGossipOpens(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		b.join("b", a.init("a").Worker, a)
		network, next := gossiptest.NewNetwork(1), [][]byte{manager.NewGossipKey()}
		open := func(h *host, before, meanwhile [][]byte) *gossip.Gossip {
			h.halt()
			m := h.member.Load()
			m.file.set(func(l *local) { l.GossipKeys = before })
			m.gossip.simulation = &Simulation{Gossip: func(at netip.AddrPort) (memberlist.Transport, error) {
				if err := m.creds.useKeys(meanwhile, nil); err != nil {
					return nil, err
				}
				return network.Transport(at)
			}}
			if err := m.gossip.open(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = m.gossip.close() })
			return m.peers.Gossip()
		}
		open(a, next, next)
		if _, err := open(b, b.keysOf(), next).Join([]netip.AddrPort{netip.AddrPortFrom(a.addr, DefaultGossipPort)}); err != nil {
			t.Error(err)
		}
	})
}

// A node that leaves during a request that saves its keys deletes its files after that request, not before.
func TestLeaveWaitsForKeys(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.host()
		a.init("a")
		m := a.member.Load()
		if err := m.creds.fetching.Acquire(context.Background(), 1); err != nil { // as the handler of Follow does
			t.Fatal(err)
		}
		saved := make(chan error, 1)
		go func() {
			defer m.creds.fetching.Release(1)
			<-m.gone
			time.Sleep(time.Second)
			saved <- m.creds.useKeys([][]byte{manager.NewGossipKey()}, nil)
		}()
		if err := a.Leave(a.ctx(), true); err != nil {
			t.Fatal(err)
		}
		if err := <-saved; err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(a.cfg.localFile()); !os.IsNotExist(err) {
			t.Errorf("node.json is back after the node left: %v", err)
		}
	})
}
