package controlplane

import (
	"bytes"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// splitTime is enough for a finding to reach or leave every node.
const splitTime = 5 * time.Minute

// cutOff separates some hosts from the rest. Without hosts it ends the partition.
func (s *site) cutOff(hosts ...*host) {
	side := map[netip.Addr]int{}
	for _, h := range hosts {
		side[h.addr] = 1
	}
	var groups [2][]netip.AddrPort
	for at := s.base; at[3] > 0; at[3]-- {
		a := netip.AddrFrom4(at)
		groups[side[a]] = append(groups[side[a]], netip.AddrPortFrom(a, DefaultGossipPort))
	}
	s.streams.Partition(side)
	s.gossip.Heal()
	s.gossip.Partition(groups[:]...)
}

// threeManagers returns a cluster that a leads, with the worker w. It can be partitioned.
func (s *site) threeManagers() (a, b, c, w *host) {
	s.sources = true
	a, b, c, w = s.host(), s.host(), s.host(), s.host()
	tokens := a.init("a")
	b.join("b", tokens.Manager, a)
	c.join("c", tokens.Manager, a)
	w.join("w", tokens.Worker, a)
	for _, h := range []*host{a, b, c} {
		h.voters(a, b, c)
	}
	return a, b, c, w
}

func (h *host) recover() {
	h.halt()
	if _, err := Recover(h.dir); err != nil {
		h.t.Fatal(err)
	}
	h.restart()
	leaderOf(h)
}

// restart starts a member on a virtual site again, and waits until it listens. Run opens the control port in the background.
func (h *host) restart() {
	h.t.Helper()
	h.halt()
	h.open()
	h.run()
	h.until("the control port", func() error {
		conn, err := h.site.streams.DialFrom(h.ctx(), h.addr, h.control()) // no partition separates a host from itself
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func (h *host) splitFinding() (found *overlaydv1.Finding) {
	for _, f := range h.Findings() {
		if f.Check == "cluster_split" {
			found = f
		}
	}
	return found
}

// awaitSplit waits until all hosts report a split, or none does.
func awaitSplit(t *testing.T, want bool, hosts ...*host) {
	t.Helper()
	for end := time.Now().Add(splitTime); ; time.Sleep(time.Second) {
		i := slices.IndexFunc(hosts, func(h *host) bool {
			health, member := h.Health()
			return !member || health.Split != want || (h.splitFinding() != nil) != want
		})
		if i < 0 {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%v, node %q: want a split: %v, but it reports %q", hosts[i].addr, hosts[i].id(), want, hosts[i].Problems())
		}
	}
}

// Both sides report a split and keep their own state. The printed way back leaves one cluster.
//
//test:soak
func TestTwoLeaders(t *testing.T) {
	for name, c := range map[string]struct{ leader, restore, removes, removed, removesLate, keepNew, soak bool }{
		"recover on a follower":            {soak: true},
		"recover on the leader":            {leader: true}, // both sides get the same term
		"the old managers are removed":     {removes: true, soak: true},
		"they are removed after they meet": {removesLate: true},
		"each side has removed the other":  {removes: true, removed: true},
		"the recovered side is kept":       {keepNew: true, soak: true},
		"restore on a new host":            {restore: true, removes: true},
	} {
		if c.soak && os.Getenv("OVERLAYD_SOAK") == "" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				a, b, lone, w := s.threeManagers()
				if c.leader {
					a, lone = lone, a
				}
				old := []*host{a, b}
				if c.restore {
					var backup bytes.Buffer
					if err := a.Backup(a.ctx(), &backup); err != nil {
						t.Fatal(err)
					}
					old, lone = append(old, lone), s.host()
					s.cutOff(lone)
					if _, err := lone.Restore(lone.ctx(), &backup, lone.options("restored")); err != nil {
						t.Fatal(err)
					}
				} else {
					s.cutOff(lone, w)
					lone.recover()
				}
				a.propose(network("old", 1))
				lone.propose(network("new", 2))
				removeOld := func(now bool) {
					for _, h := range old {
						if now {
							lone.propose(remove(h.id(), true))
						}
					}
				}
				if removeOld(c.removes); c.removed {
					a.propose(remove(lone.id(), true))
				}
				time.Sleep(15 * time.Second)
				s.cutOff()
				all := append([]*host{lone, w}, old...)
				awaitSplit(t, true, all...)
				removeOld(c.removesLate)
				if c.leader {
					lone.restart() // it has no leader for a moment
					awaitSplit(t, true, all...)
				}
				for h, want := range map[*host]string{a: "old", b: "old", lone: "new"} {
					if got := h.networks(); !slices.Equal(got, []string{want}) {
						t.Errorf("%v has the networks %v, want %s", h.addr, got, want)
					}
					if view, err := h.Raft(h.ctx()); err != nil || (view.Leader == lone.id()) != (h == lone) {
						t.Errorf("%v shows the other side's leader: %+v, %v", h.addr, view, err)
					}
					if p := h.splitFinding().Problem; !strings.Contains(p, lone.control()) || !strings.Contains(p, b.control()) {
						t.Errorf("%v does not name both sides: %s", h.addr, p)
					}
				}

				kept, others, want := a, []*host{lone}, "old"
				if c.keepNew {
					kept, others, want = lone, old, "new"
				}
				followFix(t, kept, others)
				awaitSplit(t, false, all...)
				w.propose(network("united", 3))
				for _, h := range all {
					for end := time.Now().Add(splitTime); !slices.Equal(h.networks(), []string{want, "united"}); time.Sleep(time.Second) {
						if time.Now().After(end) {
							t.Fatalf("%v has the networks %v after the way back", h.addr, h.networks())
						}
					}
				}
			})
		})
	}
}

// followFix runs the commands in the finding, in their order.
func followFix(t *testing.T, kept *host, others []*host) {
	ids := map[*host]string{}
	for i, command := range strings.Split(kept.splitFinding().Remedy, "`") {
		for _, h := range others {
			switch {
			case i%2 == 0: // the text between commands
			case command == "overlayctl leave --destroy-cluster":
				ids[h] = h.id()
				if err := h.Leave(h.ctx(), true); err != nil {
					t.Fatal(err)
				}
			case command == "overlayctl node rm --force":
				if kept.Tables().Node(ids[h]) != nil {
					kept.propose(remove(ids[h], true))
				}
			case command == "overlayctl join":
				tokens, err := kept.Tokens(kept.ctx())
				if err != nil {
					t.Fatal(err)
				}
				h.join("again-"+ids[h], tokens.Worker, kept)
			default:
				t.Fatalf("unknown command %q", command)
			}
		}
	}
}

// Elections, partitions, changes of role and a justified recovery are no split.
func TestOneLeader(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, w := s.threeManagers()
		quiet := func(during string, seconds int) {
			t.Helper()
			for range seconds {
				time.Sleep(time.Second)
				for _, h := range []*host{a, b, c, w} {
					if f := h.splitFinding(); f != nil {
						t.Fatalf("%s, %v reports: %s", during, h.addr, f.Problem)
					}
				}
			}
		}
		for range 10 {
			s.cutOff(leaderOf(a, b, c))
			quiet("during elections", 5)
		}
		s.cutOff(c)
		quiet("during a partition", 50)
		a.propose(update(&statev1.UpdateNode{Id: c.id(), Role: worker}))
		s.cutOff()
		quiet("after a demotion", 60)
		a.propose(update(&statev1.UpdateNode{Id: c.id(), Role: boss}))
		a.voters(a, b, c)

		lost := c.id()
		b.halt()
		c.halt()
		a.recover()
		a.propose(remove(lost, true))
		quiet("after a recovery", 50)
		b.restart() // it has no quorum, so it follows the recovered manager
		a.voters(a, b)
		c.restart()
		quiet("after the lost managers have returned", 60)
	})
}
