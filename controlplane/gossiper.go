package controlplane

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/controlplane/gossip"
	"github.com/overlayd/overlayd/controlplane/internal/peer"
	"github.com/overlayd/overlayd/dataplane/mtu"
	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// farewellTime limits how long a gossip that restarts says goodbye, and how long it waits for its port.
	farewellTime = time.Second
	// rejoinTries is how often a restarted gossip looks for other nodes itself. After that, the usual search every 10
	// to 30 s takes over.
	rejoinTries = 20
	// leastPath is the IP packet, in bytes, that every path carries.
	leastPath = int(mtu.MinIPv6)
	// gossipHeaders are the IPv6 and UDP headers of a gossip packet, which may go to nodes of either family.
	gossipHeaders = 40 + 8
)

// gossiper opens and runs the gossip of a membership. Other parts get the gossip from peer.Directory.
type gossiper struct {
	peers      *peer.Client
	file       *localFile
	simulation *Simulation
	hooks      gossip.Config // the callbacks into other parts
	moved      loop.Signal   // the address of this node may have changed
	nodes      loop.Signal   // there may be managers to join

	advertised netip.Addr     // belongs to the goroutine that opens the gossip
	joining    sync.WaitGroup // goroutines that use the gossip
}

func (g *gossiper) open() (err error) {
	self, cfg := g.peers.Self, g.hooks
	g.advertised = g.peers.Addresses()[0]
	cfg.NodeID, cfg.Cluster, cfg.Keys, cfg.Log = self.ID, self.ClusterID, g.file.get().GossipKeys, g.peers.Log
	cfg.Advertise, cfg.Addresses, cfg.Rejoin = netip.AddrPortFrom(g.advertised, self.GossipPort), g.addresses, g.seeds
	cfg.Events = func(e gossip.Event) { g.peers.Log.Info("gossip", "peer", e.NodeID, "event", e.Kind) }
	if g.simulation == nil {
		cfg.Bind = gossipBind(self)
	} else if cfg.Transport, err = g.simulation.Gossip(cfg.Advertise); err == nil {
		cfg.Timing = g.simulation.Timing
	} else {
		return err
	}
	opened, err := gossip.New(cfg)
	if err == nil {
		g.peers.SwapGossip(opened)
	}
	return err
}

// close closes the gossip, if it is open.
func (g *gossiper) close() error {
	if old := g.peers.SwapGossip(nil); old != nil {
		return old.Close()
	}
	return nil
}

// run runs the open gossip until ctx ends. A running gossip cannot change the address that it advertises, and others
// reject a new address of a node that they believe alive. So when the state has a new address for this node, run says
// goodbye and restarts the gossip.
func (g *gossiper) run(ctx context.Context) error {
	for {
		current := g.peers.Gossip()
		running, stop := context.WithCancel(ctx)
		var run sync.WaitGroup
		run.Go(func() { _ = current.Run(running) })
		for g.peers.Addresses()[0] == g.advertised && loop.Wait(ctx, g.moved, loop.Idle) {
		}
		stop()
		run.Wait()
		if ctx.Err() != nil {
			return nil
		}
		if err := current.Leave(farewellTime); err != nil {
			g.peers.Log.Debug("cannot announce to other nodes that gossip restarts here", "error", err)
		}
		if err := g.reopen(ctx); err != nil {
			return err
		}
	}
}

func (g *gossiper) reopen(ctx context.Context) error {
	if err := g.close(); err != nil {
		g.peers.Log.Debug("the gossip did not shut down cleanly", "error", err)
	}
	for began, err := time.Now(), g.open(); err != nil; err = g.open() {
		if time.Since(began) > farewellTime || !loop.Sleep(ctx, 50*time.Millisecond) {
			return fmt.Errorf("open the gossip with another address: %w", err)
		}
	}
	g.peers.Log.Info("the gossip advertises another address", "address", g.advertised)
	current := g.peers.Gossip()
	g.joining.Go(func() {
		for range rejoinTries { // while a host's addresses change, it may reach nobody for a moment
			if ctx.Err() != nil || g.join(current, g.seeds()) {
				return
			}
			loop.Sleep(ctx, farewellTime)
		}
	})
	return nil
}

// join reports whether the gossip has reached one of seeds. That takes 10 s if none answers, unless the gossip is closed.
func (g *gossiper) join(current *gossip.Gossip, seeds []netip.AddrPort) bool {
	reached, err := current.Join(seeds)
	if err != nil {
		g.peers.Log.Debug("cannot reach some nodes by gossip yet", "error", err)
	}
	return reached > 0
}

// meet joins the gossip of the managers as soon as this node knows their addresses. After that the gossip finds lost
// managers by itself.
func (g *gossiper) meet(ctx context.Context) {
	g.joining.Go(func() {
		for more := true; more; more = loop.Wait(ctx, g.nodes, loop.Idle) {
			if current, seeds := g.peers.Gossip(), g.seeds(); current != nil && len(seeds) > 0 {
				g.join(current, seeds)
				return
			}
		}
	})
}

// seeds returns the gossip addresses of the managers. A manager that is alone calls other nodes as well: after a
// restore at another address they do not know it. So does a worker that hears no manager.
func (g *gossiper) seeds() []netip.AddrPort {
	alone, worker := true, g.peers.Store() == nil
	for id, alive := range g.peers.Alive() {
		if alive && id != g.peers.Self.ID && (!worker || peer.IsManager(g.peers.Replica.Node(id))) {
			alone = false
			break
		}
	}
	var managers, others []netip.AddrPort
	for _, n := range g.peers.Others(g.peers.Replica.Nodes()) {
		switch a, err := netip.ParseAddrPort(peer.Preferred(peer.HostPorts(n, n.GossipPort))); {
		case err != nil:
		case peer.IsManager(n):
			managers = append(managers, a)
		case alone:
			others = append(others, a)
		}
	}
	return append(managers, peer.Sample(others)...)
}

// addresses returns the gossip addresses of a node, the preferred one first. The node is given by its ID or, if that
// is "", by one of the addresses. For an unknown node it returns none.
func (g *gossiper) addresses(id string, to netip.AddrPort) []netip.AddrPort {
	of := func(n *statev1.Node) (out []netip.AddrPort) {
		for _, s := range g.peers.Ports(n, n.GetGossipPort()) {
			if a, err := netip.ParseAddrPort(s); err == nil {
				out = append(out, a)
			}
		}
		return out
	}
	if id != "" {
		return of(g.peers.Replica.Node(id))
	}
	for _, n := range g.peers.Replica.Nodes() {
		if all := of(n); slices.Contains(all, to) {
			return all
		}
	}
	return nil
}

// listen returns the local address to listen on: the configured one, or else all addresses of both families. The host
// may get addresses of the other family later.
func listen(self peer.Self) netip.Addr {
	if self.Listen.IsValid() {
		return self.Listen
	}
	return netip.IPv6Unspecified() // accepts IPv4 as well, and IPv4 alone where there is no IPv6
}

// gossipBind returns the addresses on which the gossip listens. Each address family needs a socket.
func gossipBind(self peer.Self) []netip.AddrPort {
	out := []netip.AddrPort{netip.AddrPortFrom(listen(self), self.GossipPort)}
	if listen(self) != netip.IPv6Unspecified() {
		return out
	}
	if c, err := net.ListenPacket("udp6", "[::]:0"); err == nil {
		_ = c.Close() // nothing was sent
	} else {
		out = nil // the kernel has no IPv6
	}
	return append(out, netip.AddrPortFrom(netip.IPv4Unspecified(), self.GossipPort))
}

// SetPathMTU sets the largest IP packet, in bytes with its header, that is proven to reach all other nodes; 0 = not
// known. The next gossip packets are no larger. Values below leastPath have no effect: smaller packets would not hold
// a change, and the network fragments them.
func (n *Node) SetPathMTU(bytes int) { n.path.Store(int64(max(bytes, 0))) }

// gossipPayload returns the largest UDP payload of the gossip in bytes.
func (n *Node) gossipPayload() int { return max(int(n.path.Load()), leastPath) - gossipHeaders }
