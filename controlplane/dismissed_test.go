package controlplane

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// detour is a proxy for a host's control port that can block Raft.
type detour struct {
	ln   net.Listener
	to   *host
	work sync.WaitGroup

	mu     sync.Mutex
	cut    bool
	closed bool
	raft   []net.Conn
	all    []net.Conn
}

func newDetour(t *testing.T, at netip.Addr, h *host) *detour {
	t.Helper()
	ln, err := h.site.control.Listen(netip.AddrPortFrom(at, DefaultControlPort))
	if err != nil {
		t.Fatal(err)
	}
	d := &detour{ln: ln, to: h}
	d.work.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			d.work.Go(func() { d.pass(c) })
		}
	})
	t.Cleanup(func() {
		d.ln.Close()
		d.mu.Lock()
		d.closed = true
		for _, c := range d.all {
			c.Close()
		}
		d.mu.Unlock()
		d.work.Wait()
	})
	return d
}

// pass proxies one connection. It reads the protocol from the ClientHello (RFC 8446, 4.1.2).
func (d *detour) pass(c net.Conn) {
	defer c.Close()
	hello := make([]byte, 4096)
	n, err := c.Read(hello)
	if err != nil {
		return
	}
	on, err := d.to.site.control.Dial(context.Background(), d.to.control())
	if err != nil {
		return
	}
	defer on.Close()
	forRaft := bytes.Contains(hello[:n], []byte(peer.ProtocolRaft))
	d.mu.Lock()
	refused := d.closed || d.cut && forRaft
	d.all = append(d.all, c, on)
	if forRaft {
		d.raft = append(d.raft, c)
	}
	d.mu.Unlock()
	if refused {
		return
	}
	if _, err := on.Write(hello[:n]); err != nil {
		return
	}
	d.work.Go(func() {
		_, _ = io.Copy(c, on) // until either end is closed
		c.Close()
	})
	_, _ = io.Copy(on, c)
}

// cutRaft closes the Raft connections and blocks new ones.
func (d *detour) cutRaft() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cut = true
	for _, c := range d.raft {
		c.Close()
	}
}

// A manager that is demoted while Raft cannot reach it detects the demotion and continues as a worker. When it leaves,
// it does not wait for the Raft message.
func TestDismissedUnheard(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		a.voters(a, b)
		// Three more hosts are reached through proxies.
		var hosts [3]*host
		var to [3]*detour
		for i := range hosts {
			h := s.host()
			s.next++
			s.base[3] = s.next
			at := netip.AddrFrom4(s.base)
			hosts[i], to[i] = h, newDetour(t, at, h)
			if _, err := h.Join(h.ctx(), tokens.Manager, []string{a.control()}, Options{Name: string('c' + rune(i)), Addresses: []netip.Addr{at}}); err != nil {
				t.Fatal(err)
			}
		}
		a.voters(append(hosts[:], a, b)...)
		one := a.propose(network("one", 1)).Network
		demote := func(i int) *host {
			to[i].cutRaft()
			a.propose(update(&statev1.UpdateNode{Id: hosts[i].id(), Role: worker}))
			return hosts[i]
		}

		began := time.Now()
		c := demote(0)
		c.until("the Raft server to stop", func() error {
			if c.raft() != nil {
				c.member.Load().sync.Request() // otherwise it learns by gossip, which bypasses the proxy, or much later
				return errors.New("it is not")
			}
			return nil
		})
		if took := time.Since(began); took >= dismissTime {
			t.Errorf("the former manager found out after %v that the others go on without it", took)
		}

		d := demote(1)
		if _, err := d.Propose(d.ctx(), endpoint(one.Id, d.id(), "web")); err != nil {
			t.Errorf("an endpoint on the former manager: %v", err)
		}
		if err := d.Fresh(d.ctx()); err != nil {
			t.Errorf("what is new on the former manager: %v", err)
		}
		d.until("the Raft server to stop", func() error {
			if m := d.member.Load(); m.manager.Server() != nil || m.creds.Load().Role() != worker {
				return errors.New("it is not")
			}
			return nil
		})
		if _, err := d.Tokens(d.ctx()); !isKind(err, statev1.Error_KIND_REFUSED) {
			t.Errorf("the tokens on the former manager: %v", err)
		}

		to[2].cutRaft()
		began = time.Now()
		if err := hosts[2].Leave(hosts[2].ctx(), false); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took >= dismissTime {
			t.Errorf("it left after %v, when it had waited long enough to hear of its removal", took)
		}
		a.voters(a, b)
	})
}

// A leader is slow to hand over after its own demotion. The other managers cut it off only if they have a quorum without it.
func TestDemotedLeader(t *testing.T) {
	for managers, needed := range map[int]bool{2: true, 3: false} {
		virtual(t, func(t *testing.T, s *site) {
			all := []*host{s.host()}
			tokens := all[0].init("a")
			for i := 1; i < managers; i++ {
				all = append(all, s.host())
				all[i].join(string('a'+rune(i)), tokens.Manager, all[0])
			}
			leader, m := all[0], all[1].member.Load()
			leader.voters(all...)
			if err := all[1].Fresh(all[1].ctx()); err != nil || !leader.leads() {
				t.Fatalf("the first manager does not lead: %v", err)
			}
			// Only the follower learns of the demotion.
			at, n := all[1].Tables().Index(), all[1].Tables().Node(leader.id())
			n.Role, n.Index = worker, at+100
			if err := m.sync.Apply(&statev1.Batch{ClusterId: m.self.ClusterID, Previous: at, Index: at + 100, Deltas: []*statev1.Delta{{Index: at + 100, Node: n}}}); err != nil {
				t.Fatal(err)
			}
			if got := m.stillNeeded(leader.id()); got != needed || m.stillNeeded("0123456789abcdef") {
				t.Errorf("of %d managers, the leader is needed: %v", managers, got)
			}
			if needed { // a change just after the check of connections would leave the follower with the shorter log
				time.Sleep(recheckAfter + time.Millisecond) // of the virtual clock
				leader.propose(network("one", 1))
			}
		})
	}
}
