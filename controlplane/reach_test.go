package controlplane

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/controlplane/internal/peer"
)

// behind returns options with an unreachable preferred address, such as one on a remote private network.
func (h *host) behind(name string) Options {
	last := h.addr.As4()[3]
	return Options{Name: name, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, last}), h.addr}}
}

// Join, Raft, the API and gossip work when nodes are reachable only at their second addresses, also after a restart.
func TestSecondAddresses(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a, b, c := s.host(), s.host(), s.host()
		tokens, err := a.Init(a.ctx(), a.behind("a"))
		if err != nil {
			t.Fatal(err)
		}
		for h, token := range map[*host]string{b: tokens.Manager, c: tokens.Worker} {
			if _, err := h.Join(h.ctx(), token, []string{a.control()}, h.behind(fmt.Sprintf("h%d", h.addr.As4()[3]))); err != nil {
				t.Fatal(err)
			}
		}
		a.voters(a, b)
		all := []*host{a, b, c}
		alive := func(h *host) error {
			for _, other := range all {
				if m := h.Alive(); other != h && !m[other.id()] {
					return fmt.Errorf("it hears nothing from %v: %v", other.addr, m)
				}
			}
			return nil
		}
		for _, h := range all {
			h.until("the gossip to reach everybody", func() error { return alive(h) })
		}
		// Wait longer than failure detection takes.
		for end := time.Now().Add(13 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			for _, h := range all {
				if err := alive(h); err != nil {
					t.Fatalf("%v: %v", h.addr, err)
				}
			}
		}
		n := c.propose(network("blue", 1)).Network
		for _, h := range all {
			h.until("a change to arrive", func() error {
				if h.Tables().Network(n.Id) == nil {
					return errors.New("it has not")
				}
				return nil
			})
		}
		c.halt()
		b.halt()
		b.open()
		c.open()
		b.run()
		c.run()
		a.voters(a, b)
		for _, h := range []*host{b, c} {
			h.until("a restarted node to be fresh", func() error { return h.Fresh(h.ctx()) })
			h.until("the gossip to reach everybody again", func() error { return alive(h) })
		}
	})
}

// Any address of a control port resolves to all of them, from the replica or else from the managers saved at join.
func TestReachedAt(t *testing.T) {
	virtual(t, func(t *testing.T, s *site) {
		a := s.host()
		if _, err := a.Init(a.ctx(), a.behind("a")); err != nil {
			t.Fatal(err)
		}
		a.halt() // so that nothing replaces the saved managers
		m := a.member.Load()
		want := []string{netip.AddrPortFrom(a.behind("").Addresses[0], DefaultControlPort).String(), a.control()}
		for _, at := range want {
			if got := m.peers.AddressesOf(peer.Manager{Address: at}); !slices.Equal(got, want) {
				t.Errorf("%s is reached at %q, want %q", at, got, want)
			}
		}
		if got := m.peers.AddressesOf(peer.Manager{Address: "192.0.2.9:7789"}); !slices.Equal(got, []string{"192.0.2.9:7789"}) {
			t.Errorf("one that nobody knows is reached at %q", got)
		}
		m.file.set(func(l *local) {
			l.Managers = []peer.Manager{{ID: "x", Address: "192.0.2.9:7789"}, {ID: "y", Address: "192.0.2.8:7789"}, {ID: "x", Address: "203.0.113.9:7789"}}
		})
		if got := strings.Join(m.peers.AddressesOf(peer.Manager{Address: "203.0.113.9:7789"}), " "); got != "192.0.2.9:7789 203.0.113.9:7789" {
			t.Errorf("a manager that was named by joining is reached at %s", got)
		}
		gossips := []netip.AddrPort{netip.AddrPortFrom(a.behind("").Addresses[0], DefaultGossipPort), netip.AddrPortFrom(a.addr, DefaultGossipPort)}
		for _, to := range gossips {
			if got := m.gossip.addresses("", to); !slices.Equal(got, gossips) {
				t.Errorf("the gossip of %v is at %v", to, got)
			}
		}
		if got := m.gossip.addresses(a.id(), netip.AddrPort{}); !slices.Equal(got, gossips) {
			t.Errorf("by its ID the gossip is at %v", got)
		}
		if got := m.gossip.addresses("0000000000000000", gossips[0]); got != nil {
			t.Errorf("that of somebody else is at %v", got)
		}
	})
}

// A host listens for the gossip in both families, as it may get addresses of the other one.
func TestGossipBind(t *testing.T) {
	for list, want := range map[string]string{
		"192.0.2.1":             "[::]:7790 0.0.0.0:7790",
		"192.0.2.1 2001:db8::1": "[::]:7790 0.0.0.0:7790",
		"2001:db8::1":           "[::]:7790 0.0.0.0:7790",
	} {
		self := peer.Self{GossipPort: 7790}
		for _, s := range strings.Fields(list) {
			self.Addresses = append(self.Addresses, netip.MustParseAddr(s))
		}
		var got []string
		for _, a := range gossipBind(self) {
			got = append(got, a.String())
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %v, want %s", list, got, want)
		}
	}
	self := peer.Self{Listen: netip.MustParseAddr("192.0.2.7"), GossipPort: 7790}
	if got := gossipBind(self); len(got) != 1 || got[0].String() != "192.0.2.7:7790" {
		t.Errorf("with an address stated: %v", got)
	}
}
