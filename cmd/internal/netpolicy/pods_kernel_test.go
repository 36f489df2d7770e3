package netpolicy

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"

	"github.com/overlayd/overlayd/internal/diagnosis/health"
	"github.com/overlayd/overlayd/internal/netfilter/enforce"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/internal/policy"
	"github.com/overlayd/overlayd/internal/policy/policytest"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// podNode has both sides of the file, and the real kernel. Its test needs linktest.Alone, because a goroutine deletes flows.
type podNode struct {
	t      *testing.T
	file   string
	writer *PodWriter
	daemon *Pods
	kernel *nft.Table
}

func newPodNode(t *testing.T) *podNode {
	kernel, err := nft.Open(nftables.TableFamilyINet, ruleset.TableName)
	linktest.Must(t, err)
	n := &podNode{t: t, file: filepath.Join(t.TempDir(), "pods"), kernel: kernel}
	n.writer = NewPodWriter(n.file)
	n.restartDaemon()
	t.Cleanup(func() { linktest.Must(t, n.writer.Close(), n.daemon.Rules.Close(), kernel.Close()) })
	return n
}

func (n *podNode) restartDaemon() {
	if n.daemon != nil {
		linktest.Must(n.t, n.daemon.Rules.Close())
	}
	log := slog.New(slog.DiscardHandler)
	n.daemon = &Pods{File: n.file, Rules: ruleset.New(log), Health: health.New(log)}
}

func (n *podNode) commit(c policy.Change) {
	n.t.Helper()
	linktest.Must(n.t, n.writer.Commit(c, n.daemon.Reload))
}

// check fails unless the kernel has what a full compilation gives.
func (n *podNode) check(when string) {
	n.t.Helper()
	change, err := n.kernel.Apply(enforce.Routed(policy.Compile(n.writer.State().World())))
	if err != nil || change != nft.Unchanged {
		n.t.Fatalf("%s: the kernel differs from a full compilation (%v)", when, err)
	}
}

// randomChange draws from few IDs and addresses, so that addresses often move.
func randomChange(r *rand.Rand, s *policy.State) policy.Change {
	c := policy.NewChange()
	group := fmt.Sprint("g", r.IntN(3))
	last := byte(r.IntN(12))
	addresses := []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, last}), netip.MustParseAddr(fmt.Sprint("2001:db8::", last))}
	subject := policy.Subject{
		ID: fmt.Sprint("s", r.IntN(12)), Group: group, Addresses: addresses[:1+r.IntN(2)],
		Labels: policytest.Labels(r), Ports: policytest.NamedPorts(r), Local: r.IntN(3) == 0,
	}
	if r.IntN(4) == 0 {
		p := policytest.Policies(r, []policy.Subject{subject}, 1)[0]
		p.Name, p.Audit = fmt.Sprint("p", r.IntN(4)), r.IntN(8) == 0
		c.Policies[group+"/"+p.Name] = []*policy.Policy{nil, &p, &p, &p}[r.IntN(4)]
	}
	if r.IntN(5) == 0 {
		c.Groups[group] = []*policy.Labels{nil, new(policytest.Labels(r))}[r.IntN(2)]
	}
	if r.IntN(5) == 0 {
		c.Subjects[subject.ID] = nil
	} else if r.IntN(4) > 0 {
		for id, other := range s.Subjects {
			if other.Addresses[0] == addresses[0] {
				c.Subjects[id] = nil
			}
		}
		c.Subjects[subject.ID] = &subject
	}
	return c
}

func TestIncrementalEqualsFull(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	for seed := range uint64(3) {
		r, n := rand.New(rand.NewPCG(seed, 0)), newPodNode(t)
		for step := range 400 {
			when := fmt.Sprintf("seed %d, step %d", seed, step)
			switch r.IntN(60) {
			case 0:
				n.restartDaemon()
				_, err := n.daemon.Reload()
				linktest.Must(t, err)
			case 1: // the agent crashes
				n.writer.closeJournal()
				n.writer = NewPodWriter(n.file)
			case 2:
				if n.writer.journal != nil {
					n.writer.startJournal()
				}
			case 3, 4, 5: // the daemon gets several changes at once
				for i := 0; i < 3 && len(n.writer.State().Policies) > 1; i++ {
					linktest.Must(t, n.writer.Commit(randomChange(r, n.writer.State()), n.writer.confirm))
				}
			}
			n.commit(randomChange(r, n.writer.State()))
			n.check(when)
			want := n.writer.State()
			if encoded(n.daemon.World()) != encoded(want.World()) {
				t.Fatalf("%s: the daemon has another world", when)
			}
			if n.writer.journal != nil && encoded(readAsFormerRelease(t, n.file)) != encoded(want.LocalWorld()) {
				t.Fatalf("%s: a rollback would find an older state", when)
			}
		}
	}
}

// encoded does not depend on the order of a world.
func encoded(w *policy.World) string { return string(jsonLine(policy.NewState(w))) }

// smallCluster has one local pod, s0, which admits s1, s11 and s21.
func smallCluster() policy.Change {
	s := policy.NewState(policytest.Large(10, 30, 1))
	return policy.Change{Policies: s.Policies, Subjects: s.Subjects, Groups: s.Groups}
}

func removal(id string) policy.Change {
	return policy.Change{Subjects: map[string]*policy.Subject{id: nil}}
}

func TestRemotePodCostsOneLine(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	n := newPodNode(t)
	n.commit(smallCluster())
	filter, end := n.daemon.compiled.Filter(), n.writer.header.end
	n.commit(removal("s1"))
	if grown := n.writer.header.end - end; grown != int64(len(jsonLine(removal("s1")))) {
		t.Errorf("the journal has grown by %d bytes", grown)
	}
	large := *n.writer.State().Subjects["s21"]
	large.Name = strings.Repeat("x", minJournal)
	n.commit(policy.Change{Subjects: map[string]*policy.Subject{"s21": &large}})
	if n.writer.header.end != n.writer.header.changes {
		t.Error("the journal grows without limit")
	}
	n.commit(removal("s11"))
	if n.daemon.compiled.Filter() != filter {
		t.Error("the daemon has compiled the rules again")
	}
	n.check("after the changes")

	linktest.Must(t, nft.Delete(nftables.TableFamilyINet, ruleset.TableName))
	n.commit(removal("s21"))
	n.check("after a change to a flushed ruleset")
}

// A daemon that starts with a damaged journal must not admit a pod again.
func TestDamagedJournalOpensNothing(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	damages := map[string]func([]byte) []byte{
		"missing":        func([]byte) []byte { return nil },
		"empty":          func(b []byte) []byte { return b[:0] },
		"last line lost": func(b []byte) []byte { return bytes.TrimSuffix(b, jsonLine(removal("s1"))) },
		"zeroed end":     func(b []byte) []byte { return append(b[:len(b)-9], make([]byte, 9)...) },
		"zeroed header":  func(b []byte) []byte { return append(make([]byte, 9), b[9:]...) },
	}
	for _, name := range slices.Sorted(maps.Keys(damages)) {
		n := newPodNode(t)
		n.commit(smallCluster())
		n.commit(removal("s1"))
		b, err := os.ReadFile(journalOf(n.file))
		linktest.Must(t, err, os.Remove(journalOf(n.file)))
		if damaged := damages[name](b); damaged != nil {
			linktest.Must(t, os.WriteFile(journalOf(n.file), damaged, 0o600))
		}
		n.restartDaemon()
		if _, err := n.daemon.Reload(); !errors.Is(err, errDamagedJournal) && !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: got %v", name, err)
		}
		n.check(name)
		if NewPodWriter(n.file).State().Local["s0"] == nil {
			t.Errorf("%s: a new agent would forget the local pod", name)
		}
		n.commit(removal("s11"))
		n.check(name + ", after the next change")
	}
}
