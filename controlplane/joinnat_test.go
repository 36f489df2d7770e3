package controlplane

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/peer/v1"
	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/identity"
)

// filter refuses all connections to some hosts, without translating their addresses.
func (i *internet) filter(hosts ...*host) {
	i.refuses.Store(new(func(_ netip.Addr, to string) bool {
		return slices.ContainsFunc(hosts, func(h *host) bool { return to == h.control() })
	}))
}

//test:foreground
func TestJoinTestsReachability(t *testing.T) {
	i := newInternet(t)
	m, open, late, home, second := i.host(public, 0, ""), i.host(public, 0, ""), i.host(public, 0, ""), i.host(public, 0, ""),
		i.host(public, 0, "")
	tokens := m.init("m")
	open.join("open", tokens.Worker, m)
	var tried atomic.Bool
	i.refuses.Store(new(func(_ netip.Addr, to string) bool { return to == late.control() && !tried.Swap(true) }))
	late.join("late", tokens.Worker, m)
	if !tried.Load() || m.Tables().HasNAT() || m.Tables().Rules() != initialVersion {
		t.Fatalf("open ports give the nodes %v, and version %d", m.Tables().Nodes(), m.Tables().Rules())
	}

	i.filter(home, second)
	home.join("home", tokens.Worker, m)
	if !home.record().BehindNat || home.CalledBack() {
		t.Fatalf("a filter gives the node %v", home.record())
	}
	reachEachOther(m, open, home)
	if got, want := home.TestReach(home.ctx()), (Reach{Callable: CallableNo, Source: home.addr}); got != want {
		t.Errorf("a hub hides the filter: %v", got)
	}
	second.join("second", tokens.Manager, m)
	if r := second.TestReach(second.ctx()); second.record().BehindNat || r.Callable != CallableNo {
		t.Errorf("a manager behind a filter is %v, with %v", second.record(), r)
	}
	i.filter(second)
	home.until("the open port", func() error {
		if r := home.TestReach(home.ctx()); r.Callable != CallableYes {
			return context.DeadlineExceeded
		}
		return nil
	})
}

//test:foreground
func TestTwoNodesNeedTheMark(t *testing.T) {
	i := newInternet(t)
	m, a, b := i.host(public, 0, ""), i.host(public, 0, ""), i.host(public, 0, "")
	tokens := m.init("m")
	a.join("a", tokens.Worker, m)
	b.join("b", tokens.Worker, m)
	i.filter(a, b)
	mark := func(h *host) error {
		_, err := h.Propose(h.ctx(), update(&statev1.UpdateNode{Id: h.id(), BehindNat: new(true)}))
		return err
	}
	if err := mark(a); err == nil || !strings.Contains(err.Error(), "start b") {
		t.Fatalf("a node that may be down or old does not hold the version back: %v", err)
	}
	b.TestReach(b.ctx())
	if err := mark(a); err != nil {
		t.Fatal(err)
	}
}

// The manager adds the node, but its answer does not arrive.
func TestLostAnswerLeavesNoMember(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b := s.host(), s.host()
		token, err := identity.ParseToken(a.init("a").Worker)
		if err != nil {
			t.Fatal(err)
		}
		key, _ := identity.NewKey()
		csr, _ := key.CSR()
		l, _ := b.newLocal(b.options("b"))
		req := &peerv1.JoinRequest{TokenSecret: token.Secret, CertificateRequest: csr, Node: l.wire(DefaultVXLANPort, nil, 0), Rules: b.cfg.rules}
		call := newJoinCall(b.cfg.Simulation.network(), token, []string{a.control()})
		if _, err := call.send(b.ctx(), req); err != nil {
			t.Fatal(err)
		}
		call.inDoubt = a.control()
		if err := call.undo(key, req, context.Canceled); err != context.Canceled || a.raft().Store.Node(l.NodeID) != nil {
			t.Errorf("%v, and the nodes are %v", err, a.raft().Store.Nodes())
		}
	})
}

// A join is interrupted at each of its connections in turn.
//
//test:foreground
func TestInterruptedJoinLeavesNoMember(t *testing.T) {
	i := newInternet(t)
	m, h := i.host(public, 0, ""), i.host(public, 0, "")
	token := m.init("m").Worker
	for allowed := int32(0); ; allowed++ {
		ctx, interrupt := context.WithCancel(h.ctx())
		var connections atomic.Int32
		i.refuses.Store(new(func(netip.Addr, string) bool {
			if connections.Add(1) > allowed {
				interrupt()
			}
			return false
		}))
		_, err := h.Join(ctx, token, []string{m.control()}, h.options("h"))
		interrupt()
		if err == nil {
			return
		}
		if self, _ := h.Self(); self != "" || len(m.raft().Store.Nodes()) != 1 {
			t.Fatalf("after %d connections: %v; the host is node %q, and the nodes are %v", allowed, err, self, m.raft().Store.Nodes())
		}
	}
}
