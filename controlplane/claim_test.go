package controlplane

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/state"
)

// A new host can join at a dead node's address. The dead node remains a member without an address. A join at a live
// node's address fails with that node's name.
func TestAddressOfADeadNodePasses(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c, d := s.host(), s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Worker, a)
		dead := b.id()
		b.halt()
		c.moveTo(b.addr)
		c.join("c", tokens.Worker, a)
		if left := state.Addresses(a.Tables().Node(dead)); a.Tables().Node(dead) == nil || len(left) > 0 {
			t.Errorf("the dead node is at %v", left)
		}
		if got := state.Addresses(a.Tables().Node(c.id())); len(got) != 1 || got[0] != b.addr {
			t.Errorf("the new node is at %v, not %v", got, b.addr)
		}
		for at, name := range map[netip.Addr]string{a.addr: "a", c.addr: "c"} {
			_, err := d.Join(d.ctx(), tokens.Worker, []string{a.control()}, Options{Name: "d", Addresses: []netip.Addr{at}})
			if !isKind(err, statev1.Error_KIND_EXISTS) || !strings.Contains(err.Error(), "belongs to node "+name+" (") {
				t.Errorf("a node joins at the address of %s, which is up: %v", name, err)
			}
		}

		// It comes back elsewhere.
		b.moveTo(d.addr)
		b.at(b)
		if id := b.id(); id != dead {
			t.Errorf("it is %s now, and was %s", id, dead)
		}
	})
}

// Raft's configuration still has the dead manager at that address.
func TestAddressOfADeadManagerPasses(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, dead, next := s.host(), s.host(), s.host(), s.host()
		tokens := a.init("a")
		b.join("b", tokens.Manager, a)
		dead.join("dead", tokens.Manager, a)
		a.voters(a, b, dead)
		dead.halt()
		next.moveTo(dead.addr)
		next.join("next", tokens.Manager, a)
		a.until("the new manager to vote", func() error {
			if servers := a.raft().Raft.Servers(); !slices.Contains(servers, consensus.Server{ID: next.id(), Address: next.control(), Voter: true}) {
				return fmt.Errorf("the servers are %v", servers)
			}
			return nil
		})
	})
}

// moveTo restarts a host at another address without updating the state.
func (h *host) moveTo(to netip.Addr) {
	h.halt()
	h.addr = to
	h.open()
	h.run()
}

// at makes the hosts announce their addresses concurrently, like the daemon, until the state has them.
func (h *host) at(all ...*host) {
	h.t.Helper()
	for _, x := range all {
		x.until("the cluster to know the new address", func() error {
			var errs []error
			for _, y := range all {
				if got := state.Addresses(x.Tables().Node(y.id())); len(got) == 1 && got[0] == y.addr {
					continue
				}
				_, err := y.Propose(y.ctx(), update(&statev1.UpdateNode{Id: y.id(), Addresses: []string{y.addr.String()}}))
				errs = append(errs, fmt.Errorf("%v is not known yet: %w", y.addr, err))
			}
			return errors.Join(errs...)
		})
	}
}

// exchange says which hosts swap addresses.
type exchange struct {
	managers int
	to       []int // where each goes: 0, 1 and 2 are managers if there are three
	off      int   // one that is down until the others have their new addresses; 0 = none
}

// Hosts of any role that swap addresses reconnect and can commit changes.
func TestExchangedAddresses(t *testing.T) {
	testExchanges(t, map[string]exchange{
		"workers":                {1, []int{0, 2, 1, 3}, 0},
		"a ring of workers":      {1, []int{0, 2, 3, 1}, 0},
		"a manager and a worker": {1, []int{1, 0, 2}, 0},
		"while one is off":       {1, []int{0, 2, 1}, 2},
	})
}

// Managers that swap addresses with each other also find their quorum again.
func TestExchangedManagerAddresses(t *testing.T) {
	testExchanges(t, map[string]exchange{
		"two managers":          {3, []int{0, 2, 1}, 0},
		"all managers":          {3, []int{1, 2, 0}, 0},
		"a manager that is off": {3, []int{0, 2, 1, 3}, 2},
	})
}

func testExchanges(t *testing.T, cases map[string]exchange) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T, s *site) {
				var all []*host
				var tokens Tokens
				for i := range c.to {
					h := s.host()
					switch {
					case i == 0:
						tokens = h.init("h0")
					case i < c.managers:
						h.join(fmt.Sprintf("h%d", i), tokens.Manager, all[0])
					default:
						h.join(fmt.Sprintf("h%d", i), tokens.Worker, all[0])
					}
					all = append(all, h)
				}
				all[0].voters(all[:c.managers]...)
				var was []netip.Addr
				for _, h := range all {
					was = append(was, h.addr)
					h.halt()
				}
				var up []*host
				for i, h := range all {
					if i == c.off && i > 0 {
						h.addr = was[c.to[i]]
						continue
					}
					h.moveTo(was[c.to[i]])
					up = append(up, h)
				}
				all[0].at(up...)
				if len(up) < len(all) {
					all[c.off].moveTo(all[c.off].addr)
					all[0].at(all...)
				}
				all[0].voters(all[:c.managers]...)
				all[0].until("Raft to have the new addresses", func() error {
					servers := all[0].raft().Raft.Servers()
					for _, h := range all[:c.managers] {
						if !slices.Contains(servers, consensus.Server{ID: h.id(), Address: h.control(), Voter: true}) {
							return fmt.Errorf("it has %v", servers)
						}
					}
					return nil
				})
				n := all[len(all)-1].propose(network("blue", 1)).Network
				for i, h := range all {
					h.until("a change to arrive", func() error {
						if h.Tables().Network(n.Id) == nil {
							return fmt.Errorf("h%d does not have it", i)
						}
						return nil
					})
				}
			})
		})
	}
}

// The state's refusal contains manager.Unasked, which managers match.
func TestRefusalThatNobodyWasAskedFor(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.host()
		a.init("a")
		store := a.raft().Store
		c := &statev1.Command{Kind: &statev1.Command_AddNode{AddNode: &statev1.AddNode{Node: &statev1.Node{
			Id: "00000000000000ab", Name: "b", Role: worker, Addresses: []string{a.addr.String()}, ControlPort: 1, GossipPort: 2, VxlanPort: 3, PublicKey: []byte("b"),
		}}}}
		manager.Complete(c)
		b, err := proto.Marshal(c)
		if err != nil {
			t.Fatal(err)
		}
		copied, frozen := state.NewStore(), new(bytes.Buffer)
		if _, err := store.Snapshot().WriteTo(frozen); err != nil {
			t.Fatal(err)
		}
		if err := copied.Restore(frozen); err != nil {
			t.Fatal(err)
		}
		if result, _, err := copied.Apply(store.Index()+1, b); err != nil || !strings.Contains(result.GetError().GetMessage(), manager.Unasked) {
			t.Errorf("the state says %v, %v, without %q", result, err, manager.Unasked)
		}
	})
}
