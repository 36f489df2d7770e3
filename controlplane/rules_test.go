package controlplane

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// upgrade restarts a host with support for the latest cluster version.
func (h *host) upgrade() {
	h.halt()
	h.rules = 0
	h.open()
	h.run()
}

// TestFinishUpgrade upgrades a cluster from version 1 to the latest, node by node.
func TestFinishUpgrade(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c := s.hostOf(1), s.hostOf(1), s.hostOf(1)
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		c.join("c", tokens.Worker, a)
		a.voters(a, b)

		refused := func(from *host, named ...string) {
			t.Helper()
			err := from.FinishUpgrade(from.ctx())
			if _, isRefusal := errors.AsType[Refusal](err); !isRefusal {
				t.Fatalf("raised while not all nodes know the rules: %v", err)
			}
			for _, name := range named {
				if !strings.Contains(err.Error(), name) {
					t.Errorf("%q does not say %q", err, name)
				}
			}
		}
		a.upgrade()
		leaderOf(a, b)
		refused(a, "upgrade overlayd on b, c")
		b.upgrade()
		leaderOf(a, b)
		refused(b, "upgrade overlayd on c")
		if res := a.propose(network("red", 1)); res.Network == nil {
			t.Error("no network while the releases are mixed")
		}
		c.halt()
		refused(a, "start c")
		for _, h := range []*host{a, b} {
			if v := h.Tables().Rules(); v != 1 {
				t.Fatalf("the cluster works by version %d before all nodes know it", v)
			}
		}

		c.upgrade()
		b.until("the last node to say what it knows", func() error { return b.FinishUpgrade(b.ctx()) })
		for _, h := range []*host{a, b, c} {
			h.until("the new rules", func() error {
				if v := h.Tables().Rules(); v != state.RulesVersion {
					return fmt.Errorf("the cluster works by version %d", v)
				}
				return nil
			})
		}
		a.propose(network("blue", 2))

		old := s.hostOf(1)
		_, err := old.Join(old.ctx(), tokens.Worker, []string{a.control()}, old.options("old"))
		if r, isRefusal := errors.AsType[Refusal](err); !isRefusal || !strings.Contains(r.Message, "install the release") {
			t.Errorf("a node that knows too little joined: %v", err)
		}
		if n := a.Tables().NodeByName("old"); n != nil {
			t.Errorf("it is a member: %v", n)
		}
	})
}

// TestNewClusterRules checks the version of a newly created cluster.
func TestNewClusterRules(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.host()
		a.init("a")
		a.until("the copy", func() error {
			if v := a.Tables().Rules(); v != initialVersion {
				return fmt.Errorf("it works by version %d", v)
			}
			return nil
		})
		for range 2 { // the second finishes what is finished
			if err := a.FinishUpgrade(a.ctx()); err != nil {
				t.Errorf("to finish the upgrade: %v", err)
			}
		}
		if got := a.propose(&statev1.Command{Kind: &statev1.Command_RaiseRules{RaiseRules: &statev1.RaiseRules{Version: 1}}}); got.Error != nil {
			t.Error(got.Error)
		}
	})
}

// A cluster that a later release creates admits nodes of be8732c, which know version 4. Do not raise that number with a new version.
func TestNewClusterAdmitsEarlierRelease(t *testing.T) {
	const released = 4
	virtual(t, func(t *testing.T, s *site) {
		a, m, w := s.hostOf(state.RulesVersion+1), s.hostOf(released), s.hostOf(released)
		tokens := a.init("a")
		a.propose(network("red", 1))
		m.join("m", tokens.Manager, a)
		w.join("w", tokens.Worker, m)
		a.voters(a, m)
		m.propose(network("green", 2))
		for _, h := range []*host{a, m, w} {
			if v := h.Tables().Rules(); v != released {
				t.Errorf("the cluster has version %d, want %d", v, released)
			}
		}
		if err := a.FinishUpgrade(a.ctx()); !strings.Contains(fmt.Sprint(err), "upgrade overlayd on m, w") {
			t.Errorf("finishing the upgrade: %v", err)
		}
	})
}

// Every node knows which networks predate version 4: also after a restart, and also one that joins later.
func TestEarlyNetworks(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w, late := s.hostOf(3), s.hostOf(3), s.host()
		tokens := a.init("a")
		w.join("w", tokens.Worker, a)
		early := a.propose(network("dev", 1)).Network.Id
		w.until("the network", func() error { return w.Fresh(w.ctx()) })
		for _, h := range []*host{a, w} {
			h.upgrade()
		}
		a.until("version 4", func() error { return a.FinishUpgrade(a.ctx()) })
		later := a.propose(network("app", 2)).Network.Id
		late.join("late", tokens.Worker, a)
		for i, h := range []*host{a, w, late} {
			h.until("the second network", func() error { return h.Fresh(h.ctx()) })
			if h.upgrade(); !h.IsEarlyNetwork(early) || h.IsEarlyNetwork(later) {
				t.Errorf("node %d: dev is early: %v, app is early: %v", i+1, h.IsEarlyNetwork(early), h.IsEarlyNetwork(later))
			}
		}
	})
}

// TestUnknownChange sends a worker a change from a later release. The worker reports it and keeps syncing.
func TestUnknownChange(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, w := s.host(), s.host()
		tokens := a.init("a")
		w.join("w", tokens.Worker, a)
		a.propose(network("red", 1))
		w.until("red", func() error {
			if w.Tables().Index() < a.Tables().Index() {
				return fmt.Errorf("index %d", w.Tables().Index())
			}
			return nil
		})
		m := w.member.Load()
		_, clusterID := w.Self()
		w.until("it to say so", func() error { // repeat, because a sync in between clears the problem
			index := w.Tables().Index()
			later := &statev1.Delta{Index: index + 1}
			later.ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 1000, protowire.VarintType), 1))
			if err := m.sync.Apply(&statev1.Batch{ClusterId: clusterID, Previous: index, Index: index + 1, Deltas: []*statev1.Delta{later}}); !errors.Is(err, state.ErrUnknown) {
				return fmt.Errorf("%v, want ErrUnknown", err)
			}
			if got := w.Problems(); len(got) != 1 || !strings.Contains(got[0], "upgrade overlayd on this node") {
				return fmt.Errorf("problems: %q", got)
			}
			return nil
		})
		m.sync.Request()
		w.until("it to follow again", func() error {
			if got := w.Problems(); len(got) > 0 {
				return fmt.Errorf("problems: %q", got)
			}
			return nil
		})
	})
}

// TestRestoreNewerRules restores backups from before and after a version raise. The newer one requires support on all
// nodes.
func TestRestoreNewerRules(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.hostOf(1)
		tokens := a.init("a")
		backup := func() []byte {
			t.Helper()
			var b bytes.Buffer
			if err := a.Backup(a.ctx(), &b); err != nil {
				t.Fatal(err)
			}
			return b.Bytes()
		}
		before := backup()
		a.upgrade()
		a.until("newer rules", func() error { return a.FinishUpgrade(a.ctx()) })
		after := backup()
		restore := func(b []byte) error {
			_, err := a.Restore(a.ctx(), bytes.NewReader(b), Options{})
			return err
		}
		if err := restore(before); err != nil || a.Tables().Rules() != 1 {
			t.Fatalf("%v; the cluster works by version %d of the rules, and did by 1 then", err, a.Tables().Rules())
		}
		b := s.hostOf(1)
		b.join("b", tokens.Worker, a)
		if err := restore(after); err == nil || !strings.Contains(err.Error(), "upgrade overlayd on b") {
			t.Fatalf("a state that b does not know: %v", err)
		}
		b.upgrade()
		a.until("b to say what it knows", func() error { return restore(after) })
		b.until("b to follow", func() error {
			if v := b.Tables().Rules(); v != state.RulesVersion || b.Tables().Index() != a.Tables().Index() {
				return fmt.Errorf("version %d at index %d", v, b.Tables().Index())
			}
			return nil
		})
	})
}
