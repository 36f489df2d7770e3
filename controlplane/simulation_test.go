//go:build !race

// The simulation takes too long under the race detector. The other tests of this package run the same code there.

package controlplane

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/gossip/gossiptest"
	"github.com/overlayd/overlayd/controlplane/identity"
	"github.com/overlayd/overlayd/controlplane/internal/manager"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/controlplane/internal/replica"
	"github.com/overlayd/overlayd/controlplane/wire"
)

const (
	simCluster  = "00000000c1057e12"
	simManagers = 3
	// simLatency is the one-way latency. Jitter adds up to the same again.
	simLatency = 500 * time.Microsecond
	// simDead is the time until HTTP/2 pings fail an unanswered request.
	simDead = peer.PingAfter + peer.PingTimeout
)

// simulation is a cluster in virtual time. Each node runs the real gossip, replica and sync loop. TLS and disks are
// omitted. So is Raft: all reachable managers apply each command immediately.
type simulation struct {
	t         *testing.T
	net       *gossiptest.Network
	nodes     []*simNode
	endpoints []*statev1.Endpoint
	index     uint64 // index of the last command
	entries   [][]byte
	arrived   *arrivals
	deaths    atomic.Int64
	results   simResults

	mu     sync.Mutex
	cut    map[netip.Addr]bool // the half without a majority of managers
	random *rand.Rand
}

// simNode is one simulated node.
type simNode struct {
	*member
	addr    netip.Addr
	applied int          // commands that this manager's store has
	control http.Handler // a manager's control port
	tr      *gossiptest.Transport
	asked   simAsked
	watcher *Watcher
	stop    func()
}

// TestSimulation runs a cluster of 30 nodes and 1,000 endpoints in virtual time, or of 1,000 and 100,000 if OVERLAYD_SOAK is
// set, and reports what its spread costs and how fast it is. With OVERLAYD_SIMULATION set to a folder, a table and a plot
// are written to it. testdata/cluster-simulation.csv is the table of the large cluster, which takes 17 GB of memory and 47
// minutes on two cores:
//
//	OVERLAYD_SOAK=1 OVERLAYD_SIMULATION=$PWD/controlplane/testdata GOMEMLIMIT=17GiB \
//	    go test -count=1 -v -run '^TestSimulation$' -timeout 150m ./controlplane
//
// A packet takes 0.5 to 1 ms whatever its size, and one that does not fit an MTU of 1500 bytes is lost. Work takes no virtual
// time. So a real cluster is slower by what Raft, TLS, disks and processors need.
//
//test:soak
func TestSimulation(t *testing.T) {
	nodes, endpoints := 30, 1000
	if os.Getenv("OVERLAYD_SOAK") != "" {
		nodes, endpoints = 1000, 100_000
	}
	s := &simulation{results: simResults{nodes: nodes, endpoints: endpoints}}
	synctest.Test(t, func(t *testing.T) {
		// memberlist's goroutines end within 4 s of Close.
		t.Cleanup(func() { time.Sleep(5 * time.Second) })
		s.t, s.net, s.random = t, gossiptest.NewNetwork(1), rand.New(rand.NewPCG(2, 0))
		s.found(nodes, endpoints)
		s.run()
	})
	if dir := os.Getenv("OVERLAYD_SIMULATION"); dir != "" && !t.Failed() {
		if err := s.results.save(dir); err != nil {
			t.Fatal(err)
		}
	}
}

func simAddr(i int) netip.Addr {
	a := netip.MustParseAddr("2001:db8::").As16()
	a[14], a[15] = byte((i+1)>>8), byte(i+1)
	return netip.AddrFrom16(a)
}

// found creates the cluster state and the nodes, without starting gossip.
func (s *simulation) found(nodes, endpoints int) {
	s.t.Helper()
	authority, err := identity.NewAuthority(simCluster, time.Now())
	if err != nil {
		s.t.Fatal(err)
	}
	records := make([]*statev1.Node, nodes)
	for i := range nodes {
		n := &simNode{addr: simAddr(i)}
		role := worker
		if i < simManagers {
			role = boss
		}
		records[i] = &statev1.Node{
			Id: fmt.Sprintf("%016x", i+1), Name: fmt.Sprintf("node-%d", i), Role: role, Addresses: []string{n.addr.String()},
			ControlPort: DefaultControlPort, GossipPort: DefaultGossipPort, VxlanPort: 4789,
		}
		creds := s.credentials(authority, records[i])
		records[i].PublicKey = creds.PublicKey()
		node := &Node{log: discard(), replica: replica.New(""), cfg: Config{Simulation: &Simulation{Control: wire.Network{
			Dial: func(context.Context, string) (net.Conn, error) { return nil, errors.New("only managers are reached") },
		}}}}
		// The first update is the whole state. Take it while that is empty.
		n.watcher = node.Watch()
		if _, err := n.watcher.Next(context.Background()); err != nil {
			s.t.Fatal(err)
		}
		n.member = newMember(node, &local{
			ClusterID: simCluster, NodeID: records[i].Id, Name: records[i].Name, Addresses: []netip.Addr{n.addr},
			ControlPort: DefaultControlPort, GossipPort: DefaultGossipPort,
		}, creds)
		node.member.Store(n.member)
		if i < simManagers {
			n.manager.Simulate()
			n.control = n.mux()
		}
		s.nodes = append(s.nodes, n)
	}
	s.fill(authority, records, endpoints)
	for _, n := range s.nodes {
		if _, err := n.node.Tables().Adopt(s.nodes[0].manager.Server().Store); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *simulation) credentials(a *identity.Authority, n *statev1.Node) *identity.Credentials {
	key, err := identity.NewKey()
	if err != nil {
		s.t.Fatal(err)
	}
	csr, err := key.CSR()
	if err != nil {
		s.t.Fatal(err)
	}
	cert, err := a.Issue(csr, n.Id, n.Role, time.Now())
	if err != nil {
		s.t.Fatal(err)
	}
	creds, err := identity.NewCredentials(key, cert, a.CertificateDER())
	if err != nil {
		s.t.Fatal(err)
	}
	return creds
}

// fill commits the nodes and an equal number of endpoints for each. The endpoints have no names, because that index
// would take 2 GB in a thousand replicas.
func (s *simulation) fill(a *identity.Authority, nodes []*statev1.Node, endpoints int) {
	s.command(&statev1.Command{Kind: &statev1.Command_Bootstrap{Bootstrap: &statev1.Bootstrap{
		ClusterId: simCluster, Node: nodes[0], Secrets: &statev1.Secrets{
			CaCertificate: a.CertificateDER(), CaKey: a.KeyDER(),
			WorkerToken: make([]byte, 16), ManagerToken: append(make([]byte, 15), 1), GossipKeys: [][]byte{simKey()},
		},
	}}})
	for _, n := range nodes[1:] {
		s.command(&statev1.Command{Kind: &statev1.Command_AddNode{AddNode: &statev1.AddNode{Node: n}}})
	}
	var networks []*statev1.Network
	for i := range 8 {
		networks = append(networks, s.command(&statev1.Command{Kind: &statev1.Command_CreateNetwork{CreateNetwork: &statev1.CreateNetwork{
			Name: fmt.Sprintf("net%d", i), Subnets: []string{fmt.Sprintf("10.%d.0.0/16", i)},
		}}}).Network)
	}
	for i := range endpoints {
		s.endpoints = append(s.endpoints, s.command(endpoint(networks[i%8].Id, nodes[i%len(nodes)].Id, "")).Endpoint)
	}
	s.entries = nil // all managers have them
	for _, n := range s.nodes[:simManagers] {
		n.applied = 0
	}
}

func simKey() []byte { return slices.Repeat([]byte{7}, 32) }

// command applies a command on the reachable managers, which then distribute the change.
func (s *simulation) command(c *statev1.Command) *statev1.Result {
	s.t.Helper()
	c.Seed = make([]byte, 16)
	for i := range c.Seed {
		c.Seed[i] = byte(s.random.Uint32())
	}
	manager.Complete(c)
	entry, err := proto.Marshal(c)
	if err != nil {
		s.t.Fatal(err)
	}
	s.index++
	s.entries = append(s.entries, entry)
	result := s.agree()
	if result.Error != nil {
		s.t.Fatal(result.Error)
	}
	return result
}

// agree applies pending commands on the reachable managers and returns the leader's last result.
func (s *simulation) agree() (last *statev1.Result) {
	s.t.Helper()
	for i, n := range s.nodes[:simManagers] {
		if s.isCut(n.addr) {
			continue
		}
		for _, entry := range s.entries[n.applied:] {
			n.applied++
			result, b, err := n.manager.Store().Apply(s.index-uint64(len(s.entries)-n.applied), entry)
			if err != nil {
				s.t.Fatal(err)
			}
			if i == 0 {
				last = result
			}
			if b != nil && n.peers.Gossip() != nil {
				if err := n.sync.Apply(b); err != nil {
					s.t.Fatal(err)
				}
				if i == 0 {
					n.sync.Broadcast(n.peers.Gossip(), b)
				}
			}
		}
	}
	return last
}

// connect creates a node's gossip instance and its client for the managers.
func (s *simulation) connect(n *simNode) {
	s.t.Helper()
	at := netip.AddrPortFrom(n.addr, DefaultGossipPort)
	var err error
	if n.tr, err = s.net.Transport(at); err != nil {
		s.t.Fatal(err)
	}
	ways := map[string]*http.Transport{}
	for _, m := range s.nodes[:simManagers] {
		ways[netip.AddrPortFrom(m.addr, DefaultControlPort).String()] = s.way(n, m)
	}
	n.peers.Transport = func(m peer.Manager) *http.Transport { return ways[m.Address] }
	g, err := gossip.New(gossip.Config{
		NodeID: n.self.ID, Cluster: simCluster, Advertise: at, Keys: [][]byte{simKey()}, Transport: n.tr,
		PacketSize: func() int { return minPathMTU - gossipHeaders },
		Deliver:    n.sync.Deliver,
		State:      n.node.replica.Digest,
		Behind:     n.sync.Compare,
		Events: func(e gossip.Event) {
			if e.Kind == gossip.Dead {
				s.deaths.Add(1)
			}
		},
		Rejoin: n.gossip.seeds,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	n.peers.SwapGossip(g)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(ctx) })
	if n.manager.Server() == nil {
		running.Go(func() { n.sync.Follow(ctx, n.synced) })
	}
	running.Go(func() { s.follow(ctx, n.watcher) })
	n.stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		_ = g.Close()
	})
	s.t.Cleanup(n.stop)
}

// follow passes updates to the current arrivals recorder.
func (s *simulation) follow(ctx context.Context, w *Watcher) {
	defer w.Close()
	for {
		u, err := w.Next(ctx)
		if err != nil {
			return
		}
		s.mu.Lock()
		a := s.arrived
		s.mu.Unlock()
		if a != nil {
			a.note(u, time.Now())
		}
	}
}

// move moves an endpoint to another node.
func (s *simulation) move() {
	s.t.Helper()
	i := s.random.IntN(len(s.endpoints))
	e := s.endpoints[i]
	to := e.Node
	for to == e.Node {
		to = s.nodes[s.random.IntN(len(s.nodes))].self.ID
	}
	s.arrived.begin(move{e.Id, e.Generation + 1})
	s.endpoints[i] = s.command(&statev1.Command{Kind: &statev1.Command_MoveEndpoint{MoveEndpoint: &statev1.MoveEndpoint{
		Id: e.Id, Node: to, Generation: e.Generation,
	}}}).Endpoint
}

func (s *simulation) isCut(a netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cut[a]
}

// informed returns the number of up-to-date nodes.
func (s *simulation) informed() (n int) {
	index, sum := s.nodes[0].node.Tables().Position()
	for _, x := range s.nodes {
		if i, d := x.node.Tables().Position(); i == index && d == sum {
			n++
		}
	}
	return n
}

func (s *simulation) everywhere() bool { return s.informed() == len(s.nodes) }

// known returns the average fraction of the cluster that a node sees as members.
func (s *simulation) known() float64 {
	sum := 0
	for _, n := range s.nodes {
		sum += n.peers.Gossip().Stats().Members
	}
	return float64(sum) / float64(len(s.nodes)*len(s.nodes))
}

// within waits until ok holds, for at most d, and returns how long that took.
func (s *simulation) within(d time.Duration, what string, ok func() bool) time.Duration {
	s.t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > d {
			s.t.Fatalf("after %v: not so: %s", d, what)
		}
		time.Sleep(20 * time.Millisecond)
	}
	return time.Since(start)
}
