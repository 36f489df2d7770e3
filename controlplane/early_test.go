//go:build !race

package controlplane

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/gossip/gossiptest"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
)

// lone returns a cluster without gossip. The test delivers messages to the worker itself.
func lone(t *testing.T) (s *simulation, w *simNode) {
	s = &simulation{t: t, net: gossiptest.NewNetwork(1), random: rand.New(rand.NewPCG(1, 0)), arrived: &arrivals{begun: map[move]time.Time{}, seen: map[move][]time.Duration{}}}
	s.found(simManagers+1, 20)
	for _, n := range s.nodes {
		s.connect(n)
	}
	t.Cleanup(func() { time.Sleep(5 * time.Second) })
	return s, s.nodes[simManagers]
}

// messages moves endpoints and returns the leader's gossip messages.
func (s *simulation) messages(moves int) (out [][]byte) {
	s.t.Helper()
	leader := s.nodes[0].manager.Server()
	from := leader.Store.Index()
	for range moves {
		s.move()
	}
	batches, _ := leader.Store.Since(from)
	for _, b := range batches {
		m, err := replica.Sign(s.nodes[0].creds.Load(), b)
		if err != nil {
			s.t.Fatal(err)
		}
		out = append(out, m)
	}
	return out
}

// Out-of-order batches are buffered without a request to a manager.
func TestOutOfTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := lone(t)
		for range 20 {
			messages := s.messages(50)
			rand.Shuffle(len(messages), func(i, j int) { messages[i], messages[j] = messages[j], messages[i] })
			for _, m := range messages {
				if !w.sync.Deliver(m) {
					t.Error("news is not passed on")
				}
				time.Sleep(replica.ReorderTime / 100)
			}
			if !s.everywhere() {
				t.Fatal("the worker has all messages, and not all changes")
			}
		}
		time.Sleep(2 * replica.ReorderTime)
		if n := w.asked.questions.Load(); n != 0 {
			t.Errorf("a manager was asked %d times, and nothing was missing", n)
		}
	})
}

// A node fetches a missing batch after the reorder timeout. It does the same when a peer reports a higher index.
func TestOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := lone(t)
		settle := func(what string, questions int64) {
			t.Helper()
			before := w.asked.questions.Load()
			time.Sleep(replica.ReorderTime - replica.ReorderTime/10)
			if n := w.asked.questions.Load() - before; n != 0 {
				t.Errorf("%s: a manager was asked before the turn was over", what)
			}
			time.Sleep(replica.ReorderTime)
			if n := w.asked.questions.Load() - before; n != questions {
				t.Errorf("%s: a manager was asked %d times, want %d", what, n, questions)
			}
			if !s.everywhere() {
				t.Errorf("%s: the worker still lacks something", what)
			}
		}
		for i, m := range s.messages(10) {
			if i != 4 {
				w.sync.Deliver(m)
			}
		}
		settle("one of ten is lost", 1)

		s.messages(1)
		index, sum := s.nodes[0].node.Tables().Position()
		w.sync.Compare("", gossip.Digest{Index: index, Sum: sum})
		settle("another node has more", 1)

		// The missing batch arrives, but a new gap has opened by then.
		late := s.messages(2)
		w.sync.Deliver(late[1])
		time.Sleep(replica.ReorderTime / 2)
		more := s.messages(2)
		w.sync.Deliver(more[1])
		w.sync.Deliver(late[0])
		time.Sleep(replica.ReorderTime) // only the first gap has timed out
		if n := w.asked.questions.Load(); n != 2 {
			t.Errorf("a manager was asked %d times, want 2", n)
		}
		time.Sleep(replica.ReorderTime)
		if !s.everywhere() || w.asked.questions.Load() != 3 {
			t.Errorf("the second gap was not closed by asking once")
		}

		// A gap that a whole state closes needs no request.
		early := s.messages(2)
		w.sync.Deliver(early[1])
		if err := w.sync.Mirror(s.nodes[0].manager.Store()); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * replica.ReorderTime)
		if n := w.asked.questions.Load(); n != 3 {
			t.Errorf("a manager was asked %d times, want 3", n)
		}

		// An index that nobody has does not keep a node busy.
		w.sync.Compare("", gossip.Digest{Index: 1 << 40})
		time.Sleep(20 * replica.ReorderTime)
		if n := w.asked.questions.Load(); n != 4 {
			t.Errorf("a manager was asked %d times, want 4", n)
		}
	})
}
