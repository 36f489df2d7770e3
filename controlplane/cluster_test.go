//test:background

package controlplane

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/goleak"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/consensus"
	"github.com/overlayd/overlayd/controlplane/gossip/gossiptest"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/wire"
	"github.com/overlayd/overlayd/internal/virtualtest"
)

func TestMain(m *testing.M) {
	// memberlist does not wait for a probe that is under way when it shuts down; it ends with its own timeout.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).handleIndirectPing.func2"))
}

const (
	worker = statev1.Role_ROLE_WORKER
	boss   = statev1.Role_ROLE_MANAGER
	// limit is the timeout for steps that take about a second on an idle machine.
	limit = 60 * time.Second
)

// alone is the Raft timing for a cluster with one manager, which has nobody to miss its heartbeats.
var alone = consensus.Timing{Heartbeat: 200 * time.Millisecond, Election: 200 * time.Millisecond}

// site is a dedicated loopback subnet with one address per host.
type site struct {
	t      *testing.T
	base   [4]byte
	next   byte
	timing consensus.Timing // zero = the defaults

	// The networks in memory; nil = real sockets.
	streams *virtualtest.Network
	control *wire.Network // uses streams
	gossip  *gossiptest.Network
	sources bool // hosts dial from their own addresses, which partitions need
}

// virtual runs f on a site in memory and in virtual time. No timeout can be missed there, however busy the machine is,
// and waiting costs nothing. The nodes are real from TLS down to the disk.
func virtual(t *testing.T, f func(t *testing.T, s *site)) {
	t.Helper()
	virtualtest.Run(t, func(t *testing.T) {
		// The clock stops when the test ends, so first let the timeouts of calls and probes under way expire.
		t.Cleanup(func() { time.Sleep(limit) })
		streams := &virtualtest.Network{Reachable: netip.MustParsePrefix("127.0.0.0/8")}
		f(t, &site{
			t: t, base: [4]byte{127, 1, 0, 0}, streams: streams,
			control: &wire.Network{Listen: streams.Listen, Dial: streams.Dial}, gossip: gossiptest.NewNetwork(1),
		})
	})
}

// newSite reserves a loopback subnet for a test with real sockets. An abstract socket holds it against other test
// processes until the test ends.
func newSite(t *testing.T) *site {
	t.Parallel()
	for {
		n := rand.N(250 * 250)
		lock, err := net.Listen("unix", fmt.Sprint("@overlayd-test-site-", n))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { lock.Close() })
		return &site{t: t, base: [4]byte{127, byte(1 + n/250), byte(n % 250), 0}, timing: alone}
	}
}

// host is a Node that the test can start and stop.
type host struct {
	*Node
	t    *testing.T
	site *site
	dir  string
	addr netip.Addr
	halt func()

	rules uint32    // highest supported cluster version; 0 = the latest
	log   *messages // nil = none
}

// host creates and starts a host.
func (s *site) host() *host { return s.hostOf(0) }

// hostOf creates a host that supports cluster versions up to rules.
func (s *site) hostOf(rules uint32) *host {
	s.next++
	s.base[3] = s.next
	h := &host{t: s.t, site: s, dir: filepath.Join(s.t.TempDir(), "data"), addr: netip.AddrFrom4(s.base), rules: rules}
	h.open()
	h.run()
	return h
}

// open loads the node from its data directory.
func (h *host) open() {
	h.t.Helper()
	log := slog.DiscardHandler
	if h.log != nil {
		log = slog.NewTextHandler(h.log, &slog.HandlerOptions{Level: slog.LevelDebug})
	}
	var simulation *Simulation
	if s, addr := h.site, h.addr; s.control != nil {
		simulation = &Simulation{Control: *s.control, Gossip: func(advertised netip.AddrPort) (memberlist.Transport, error) {
			return s.gossip.Transport(netip.AddrPortFrom(addr, advertised.Port()))
		}}
		if s.sources {
			simulation.Control.Dial = func(ctx context.Context, to string) (net.Conn, error) { return s.streams.DialFrom(ctx, addr, to) }
		}
	}
	n, err := New(Config{
		Dir: h.dir, Listen: h.addr, Log: slog.New(log), Simulation: simulation,
		Timing: h.site.timing, rules: h.rules, rest: 2 * time.Second,
	})
	if err != nil {
		h.t.Fatal(err)
	}
	h.Node = n
}

func (h *host) run() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	h.halt = func() {
		h.halt = func() {}
		cancel()
		if err := <-done; err != nil {
			h.t.Error(err)
		}
	}
	h.t.Cleanup(func() { h.halt() })
}

func (h *host) options(name string) Options {
	return Options{Name: name, Addresses: []netip.Addr{h.addr}}
}

func (h *host) control() string { return netip.AddrPortFrom(h.addr, DefaultControlPort).String() }

func (h *host) id() string { id, _ := h.Self(); return id }

func (h *host) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	h.t.Cleanup(cancel)
	return ctx
}

func (h *host) init(name string) Tokens {
	h.t.Helper()
	tokens, err := h.Init(h.ctx(), h.options(name))
	if err != nil {
		h.t.Fatal(err)
	}
	return tokens
}

func (h *host) join(name, token string, via ...*host) {
	h.t.Helper()
	var remotes []string
	for _, v := range via {
		remotes = append(remotes, v.control())
	}
	if _, err := h.Join(h.ctx(), token, remotes, h.options(name)); err != nil {
		h.t.Fatal(err)
	}
}

// propose applies a command and retries while there is no leader.
func (h *host) propose(c *statev1.Command) *statev1.Result {
	h.t.Helper()
	var res *statev1.Result
	h.until("a command to be applied", func() (err error) {
		res, err = h.Propose(h.ctx(), c)
		return err
	})
	return res
}

// until waits for a condition.
func (h *host) until(what string, f func() error) {
	h.t.Helper()
	end := time.Now().Add(limit)
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			h.t.Fatalf("%s: %v", what, err)
		}
		time.Sleep(pause)
	}
}

func (h *host) voters(want ...*host) {
	h.t.Helper()
	h.until("the voters", func() error {
		s := h.raft()
		if s == nil {
			return fmt.Errorf("no manager")
		}
		var got, ids []string
		for _, x := range s.Raft.Servers() {
			got = append(got, fmt.Sprint(x.ID, x.Voter))
		}
		for _, w := range want {
			ids = append(ids, fmt.Sprint(w.id(), true))
		}
		slices.Sort(got)
		slices.Sort(ids)
		if !slices.Equal(got, ids) {
			return fmt.Errorf("%v, want %v", got, ids)
		}
		return nil
	})
}

// raft returns the Raft server of a manager.
func (h *host) raft() *manager.Server { return h.member.Load().manager.Server() }

func (h *host) leads() bool {
	m := h.member.Load()
	if m == nil {
		return false
	}
	s := m.manager.Server()
	return s != nil && s.Raft.IsLeader()
}

// leaderOf returns the Raft leader among hosts.
func leaderOf(hosts ...*host) *host {
	var found *host
	hosts[0].until("a leader", func() error {
		for _, h := range hosts {
			if h.leads() {
				found = h
				return nil
			}
		}
		return fmt.Errorf("none")
	})
	return found
}

func network(name string, third byte) *statev1.Command {
	return &statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: &statev1.CreateNetwork{
		Name: name, Subnets: []string{fmt.Sprintf("10.42.%d.0/24", third)},
	}}}
}

func endpoint(network, node, name string) *statev1.Command {
	return &statev1.Command{Kind: &statev1.Command_AddEndpoint{AddEndpoint: &statev1.AddEndpoint{Network: network, Node: node, Name: name}}}
}

func update(u *statev1.UpdateNode) *statev1.Command {
	return &statev1.Command{Kind: &statev1.Command_UpdateNode{UpdateNode: u}}
}

func remove(id string, force bool) *statev1.Command {
	return &statev1.Command{Kind: &statev1.Command_RemoveNode{RemoveNode: &statev1.RemoveNode{Id: id, Force: force}}}
}

// seen holds the records that a watcher has received, by ID.
type seen struct {
	w    *Watcher
	have map[string]uint64 // index
	at   uint64
}

func (h *host) follow() *seen {
	s := &seen{w: h.Watch(), have: map[string]uint64{}}
	h.t.Cleanup(s.w.Close)
	return s
}

// until reads updates until the state reaches index.
func (s *seen) until(ctx context.Context, index uint64) error {
	for s.at < index {
		u, err := s.w.Next(ctx)
		if err != nil {
			return fmt.Errorf("at %d of %d: %w", s.at, index, err)
		}
		if u.Reset {
			clear(s.have)
		}
		s.at = u.Index
		for _, d := range u.Deltas {
			switch {
			case d.Network != nil:
				s.have[d.Network.Id] = d.Network.Index
			case d.Node != nil:
				s.have[d.Node.Id] = d.Node.Index
			case d.Endpoint != nil:
				s.have[d.Endpoint.Id] = d.Endpoint.Index
			default:
				delete(s.have, d.RemovedNetwork+d.RemovedNode+d.RemovedEndpoint)
			}
		}
	}
	return nil
}
