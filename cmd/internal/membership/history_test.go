package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
	"github.com/overlayd/overlayd/controlplane/state"
)

// machine is a member of a simulated cluster.
type machine struct {
	id                    string
	node                  *Node // nil = the orchestrator has none
	address               netip.Addr
	up, foreign, admitted bool
	manager, voter        bool
	joined                time.Time
}

// outage is a way in which an orchestrator fails.
type outage int

const (
	working outage = iota
	refusing
	emptied
	frozen // only its cache answers, and that lacks nodes
	slow   // its answers are old
	outages
)

// world is the Daemon and the Source of a Reconciler. It has no safeguards, and fails the test at each harmful request.
type world struct {
	*rand.Rand
	t        *testing.T
	chooses  bool
	now      time.Time
	machines []*machine
	leader   *machine
	outage   outage
	flaky    bool // requests fail at random
	created  int
	story    []string
	taken    map[Action]int
}

func (w *world) check(ok bool, what string) {
	if !ok {
		for _, m := range w.machines {
			w.story = append(w.story, fmt.Sprintf("%s: up %v, foreign %v, manager %v, voter %v, node %+v", m.id, m.up, m.foreign, m.manager, m.voter, m.node))
		}
		w.t.Fatalf("%s:\n%s", what, strings.Join(w.story, "\n"))
	}
}

func (w *world) count(is func(*machine) bool) (n int) {
	for _, m := range w.machines {
		if is(m) {
			n++
		}
	}
	return n
}

// quorum reports whether most voters are up, now and after the pending demotions.
func (w *world) quorum() bool {
	return 2*w.count(func(m *machine) bool { return m.voter && m.up }) > w.count(func(m *machine) bool { return m.voter }) &&
		2*w.count(func(m *machine) bool { return m.voter && m.manager && m.up }) > w.count(func(m *machine) bool { return m.voter && m.manager })
}

func (w *world) List(_ context.Context, _ []Member, fresh bool) (List, error) {
	list := List{ChooseManagers: w.chooses, Cached: !fresh, Grace: 15 * time.Second}
	for _, m := range w.machines {
		if m.admitted {
			list.Admitted = append(list.Admitted, m.id)
		}
		if m.node != nil && (w.outage == working || w.outage != emptied && w.IntN(2) == 0) {
			list.Nodes = append(list.Nodes, *m.node)
		}
	}
	if w.outage == slow {
		w.now = w.now.Add(time.Minute)
	}
	if w.outage == refusing || w.outage == frozen && fresh {
		return list, errors.New("the orchestrator is down")
	}
	return list, nil
}

// change checks what holds for every step.
func (w *world) change(a Action, id string, apply func(*machine)) error {
	m := w.machines[slices.IndexFunc(w.machines, func(m *machine) bool { return m.id == id })]
	w.story = append(w.story, "  "+string(a)+" "+id)
	w.check(w.outage == working || a == Renumber && w.outage == frozen, "a step during an outage")
	w.check(!m.foreign, "a step for a foreign member")
	if w.flaky && w.IntN(8) == 0 {
		return errors.New("timeout")
	}
	apply(m)
	w.taken[a]++
	w.check(w.quorum(), "the quorum is lost")
	w.check(w.count(func(m *machine) bool { return m.manager }) <= state.MaxManagers, "too many managers")
	return nil
}

func (w *world) Admit(_ context.Context, steps []Step) (err error) {
	for _, s := range steps {
		err = errors.Join(err, w.change(Admit, s.Member.ID, func(m *machine) { m.admitted = true }))
	}
	return err
}

func (w *world) Renumber(_ context.Context, s Step) error {
	return w.change(Renumber, s.Member.ID, func(m *machine) { m.address = s.Node.Address })
}

func (w *world) UpdateNode(_ context.Context, req *overlaydv1.UpdateNodeRequest) (*overlaydv1.UpdateNodeResponse, error) {
	a := map[string]Action{api.RoleManager: Promote, api.RoleWorker: Demote}[req.Role]
	return nil, w.change(a, req.Node, func(m *machine) { m.manager = a == Promote })
}

func (w *world) RemoveNode(_ context.Context, req *overlaydv1.RemoveNodeRequest) (*overlaydv1.RemoveNodeResponse, error) {
	return nil, w.change(Remove, req.Node, func(m *machine) {
		w.check(m.node == nil && m != w.leader, "a removal of the leader, or of a member that has a node")
		w.machines = slices.DeleteFunc(w.machines, func(x *machine) bool { return x == m })
	})
}

func (w *world) ListNodes(context.Context, *overlaydv1.ListNodesRequest) (*overlaydv1.ListNodesResponse, error) {
	res := new(overlaydv1.ListNodesResponse)
	for _, m := range w.machines {
		n := &overlaydv1.Node{Id: m.id, Name: m.id, Addresses: []string{m.address.String()}, Self: m == w.leader, Joined: timestamppb.New(m.joined)}
		if m.manager {
			n.Role = api.RoleManager
		}
		if m.up {
			n.Status = api.NodeReady
		}
		res.Nodes = append(res.Nodes, n)
	}
	return res, nil
}

func (w *world) add(foreign bool) *machine {
	w.created++
	m := &machine{id: fmt.Sprint("h", w.created), address: w.anyAddress(), up: true, foreign: foreign, joined: w.now}
	if !foreign {
		m.node = &Node{Member: m.id, Address: m.address, Role: Worker, ControlPlane: w.IntN(4) == 0, Zone: fmt.Sprint(w.IntN(2)), Created: w.now}
	}
	w.machines = append(w.machines, m)
	return m
}

func (w *world) anyAddress() netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(w.IntN(16))}) }

// event changes the world. It never takes the quorum itself, or the orchestrator's last manager.
func (w *world) event() {
	kinds := []string{"add", "add", "kill", "boot", "delete", "replace", "role", "role", "drain", "move", "outage", "wait"}
	m, kind := w.machines[w.IntN(len(w.machines))], kinds[w.IntN(len(kinds))]
	w.story = append(w.story, kind+" "+m.id)
	dispensable := m.node != nil && w.count(func(x *machine) bool { return x != m && x.node != nil && x.node.Role == Manager }) > 0
	if (kind == "kill" || kind == "replace") && m.up {
		m.up = false
		m.up = !w.quorum()
	}
	if (kind == "delete" || kind == "replace") && dispensable && m.admitted {
		m.node = nil
	}
	switch {
	case kind == "add":
		w.add(w.IntN(6) == 0)
	case kind == "replace":
		next := w.add(false)
		next.address, next.node.Address = m.address, m.address
	case kind == "boot":
		m.up = true
	case kind == "role" && m.foreign && w.count(func(m *machine) bool { return m.manager }) < 3:
		m.manager = true
	case kind == "role" && dispensable:
		m.node.Role = Worker + Manager - m.node.Role
	case kind == "drain" && m.node != nil:
		m.node.Cordoned = !m.node.Cordoned
	case kind == "move" && m.node != nil:
		m.node.Address = w.anyAddress()
	case kind == "outage" && w.outage == working:
		w.outage = outage(w.IntN(int(outages)))
	case kind == "outage", kind == "wait":
		w.outage, w.now = working, w.now.Add(6*time.Minute)
	}
}

// pass lets Raft catch up, perhaps late, and runs the Reconciler. It reports whether there were steps.
func (w *world) pass(r *Reconciler) bool {
	raft := new(overlaydv1.RaftView)
	var able []*machine
	for _, m := range w.machines {
		if (m.up || !m.manager) && (!w.flaky || w.IntN(2) == 0) {
			m.voter = m.manager
		}
		if m.voter {
			raft.Voters = append(raft.Voters, m.id)
		}
		if m.voter && m.manager && m.up {
			able = append(able, m)
		}
	}
	if !slices.Contains(able, w.leader) {
		w.leader = able[w.IntN(len(able))]
		r.Reset()
	}
	raft.LeaderId, w.now = w.leader.id, w.now.Add(10*time.Second)
	res, _ := r.Reconcile(w.t.Context(), raft)
	return len(res.Steps) > 0
}

// settle ends all faults, and checks where the Reconciler comes to rest.
func (w *world) settle(r *Reconciler) {
	w.story, w.outage, w.flaky = append(w.story, "settle"), working, false
	for _, m := range w.machines {
		if m.up = m.up || m.node != nil || m.foreign; m.node != nil && w.count(func(x *machine) bool { return x.node != nil && !x.node.Cordoned }) < 3 {
			m.node.Cordoned = false
		}
	}
	for passes, quiet := 0, 0; quiet < 4; passes++ {
		w.check(passes < 100, "the steps do not end")
		if quiet++; w.pass(r) {
			quiet = 0
		}
	}
	managers := w.count(func(m *machine) bool { return m.manager })
	for _, m := range w.machines {
		if m.foreign {
			continue
		}
		w.check(m.node != nil && m.admitted && m.address == m.node.Address, m.id+" differs from its node")
		if w.chooses {
			w.check(!m.manager || !m.node.Cordoned, m.id+" is a cordoned manager")
		} else {
			w.check(m.manager == (m.node.Role == Manager) || !m.manager && managers == state.MaxManagers, m.id+" has the wrong role")
		}
	}
	w.check(!w.chooses || managers == 3 || w.count(func(m *machine) bool { return !m.foreign }) < 3, "there are not three managers")
}

// TestHistories runs the Reconciler through random histories, with the roles of the orchestrator and with its own choice.
//
//test:norace
func TestHistories(t *testing.T) {
	taken := map[Action]int{}
	for seed := range uint64(4000) {
		w := &world{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, chooses: seed%2 == 0, now: time.Unix(1e9, 0), flaky: true, taken: taken}
		w.story, w.leader = []string{fmt.Sprint("seed ", seed)}, w.add(false)
		w.leader.manager, w.leader.voter, w.leader.node.Role = true, true, Manager
		r := &Reconciler{Source: w, Daemon: w, Log: slog.New(slog.DiscardHandler), now: func() time.Time { return w.now }}
		for range 10 + w.IntN(60) {
			if w.event(); w.IntN(4) > 0 {
				w.pass(r)
			}
		}
		w.settle(r)
	}
	for _, a := range []Action{Admit, Promote, Demote, Remove, Renumber} {
		if taken[a] < 1000 {
			t.Errorf("the histories have only %d steps %s", taken[a], a)
		}
	}
}
