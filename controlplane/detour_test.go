package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/virtualtest"
)

// The leader a and the nodes b and w reach each other only through c.
func TestChangesThroughAnotherManager(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.threeManagers()
		s.streams.Partition(map[netip.Addr]int{a.addr: 1, c.addr: virtualtest.AllSides})
		b.until("b to lose its leader", func() error {
			if health, _ := b.Health(); health.Led {
				return errors.New("it has one")
			}
			return nil
		})
		for i, h := range []*host{b, w} {
			name := fmt.Sprint("net", i)
			h.propose(network(name, byte(i)))
			if h.Tables().NetworkByName(name) == nil {
				t.Errorf("the replica lacks %s", name)
			}
			status, err := h.Raft(h.ctx())
			if err != nil || status.Leader != a.id() {
				t.Fatalf("the status is %+v, %v; want a as the leader", status, err)
			}
			for range 20 { // the node has found the leader silent, and does not wait for it again
				ctx, cancel := context.WithTimeout(h.ctx(), 400*time.Millisecond)
				err := h.Fresh(ctx)
				cancel()
				if err != nil {
					t.Fatal(err)
				}
			}
		}
		b.propose(remove(w.id(), true)) // b keeps the rights of a manager
	})
}

// A manager that is lost just before its promotion must not take the quorum with it.
func TestLostManagerGetsNoVote(t *testing.T) {
	for delay := 2 * time.Second; delay < 4*time.Second; delay += 450 * time.Millisecond {
		virtual(t, func(t *testing.T, s *site) {
			s.sources = true
			a, b := s.host(), s.host()
			b.join("b", a.init("a").Manager, a)
			time.Sleep(delay)
			s.cutOff(b)
			time.Sleep(6 * time.Millisecond) // the leader looks every 5 ms for an answer, which b may have given just before the cut
			before := fmt.Sprint(a.raft().Raft.Servers())
			time.Sleep(10 * time.Second)
			if after := fmt.Sprint(a.raft().Raft.Servers()); after != before {
				t.Errorf("lost after %v, the servers change from %s to %s", delay, before, after)
			}
		})
	}
}
