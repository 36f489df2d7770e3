package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// Limits of PacketSize. The minimum fits every path (RFC 1122, section 3.3.2, minus 28). The maximum fits Ethernet;
	// larger packets would gain little.
	minPacket = 548
	maxPacket = 1472
	// maxRoom is the plaintext capacity of the largest packet.
	maxRoom = maxPacket - packetOverhead
	// burst is the maximum number of packets per target and round. With one packet, a round would carry only one or two
	// changes, and starting a hundred containers would delay all changes for seconds. With eight, a node sends at most
	// 350 kB per second.
	burst = 8
	// roundRoom is the limit that memberlist passes to GetBroadcasts in a round without messages of its own.
	// Piggybacking passes a lower limit.
	roundRoom = burst*maxRoom - compoundHeaderLen
	// fanOut is the number of targets of a round. In a cluster of five each round reaches everybody.
	fanOut = 4
	// maxAwareness limits the factor by which a node that loses probes waits longer for answers.
	maxAwareness = 4

	protocolVersion = 5 // memberlist's protocol
)

// Gossip is this node's gossip instance. Create it with New, call Run, and end it with Close.
type Gossip struct {
	cfg         Config
	id, cluster [8]byte
	keys        atomic.Pointer[keyring]
	count       counters
	members     *members
	queue       queue
	seen        *seen
	calm        *calm
	pacer       pacer
	excuser     excuser
	sockets     *sockets // nil with Config.Transport
	transport   *transport
	list        *memberlist.Memberlist
	closed      atomic.Bool
	joins       sync.WaitGroup // joins started by rejoin

	entry sync.Mutex     // orders enter against Close
	calls sync.WaitGroup // running calls and callbacks that must finish before memberlist shuts down
}

// enter registers a call that must finish before memberlist shuts down. End it with calls.Done. enter returns false
// once Close has started.
func (g *Gossip) enter() bool {
	g.entry.Lock()
	defer g.entry.Unlock()
	if g.closed.Load() {
		return false
	}
	g.calls.Add(1)
	return true
}

// New opens the sockets and starts to answer other nodes. The error wraps ErrConfig for an invalid Config, or
// EADDRINUSE for an address in use.
func New(cfg Config) (*Gossip, error) {
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	ring, err := newKeyring(cfg.Keys)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	cfg.Keys = nil
	g := &Gossip{
		cfg: cfg, members: newMembers(cfg.NodeID), seen: newSeen(),
		calm: newCalm((maxAwareness + 1) * cfg.Timing.Probe),
	}
	g.id, _ = parseID(cfg.NodeID)
	g.cluster, _ = parseID(cfg.Cluster)
	g.keys.Store(ring)
	g.pacer.done = g.calm.done
	g.queue.dropped = &g.count.queueDropped

	inner := cfg.Transport
	if inner == nil {
		g.sockets, err = listen(cfg.Bind, g.segment)
		if err != nil {
			return nil, fmt.Errorf("opening the gossip port: %w", err)
		}
		inner = g.sockets
	}
	t := &transport{
		inner: inner, tunnel: cfg.Tunnel, cluster: g.cluster, keys: &g.keys, room: g.room,
		sent: g.sent, got: g.got, afterRound: g.afterRoundPacket, excuse: g.excuseProbe,
		beacon: cfg.Beacon, count: &g.count, routes: routes{all: cfg.Addresses},
		ackPayload: delegate{g}.AckPayload, standIn: standIn{hubs: cfg.Hubs},
	}
	t.start()
	g.transport = t
	g.list, err = memberlist.Create(g.memberlistConfig(t))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("starting gossip: %w", err), t.Shutdown())
	}
	return g, nil
}

func (g *Gossip) memberlistConfig(t *transport) *memberlist.Config {
	timing := g.cfg.Timing
	c := memberlist.DefaultLANConfig()
	c.Name = g.cfg.NodeID
	c.Transport = t
	c.BindAddr, c.BindPort = "", int(g.cfg.Advertise.Port())
	c.AdvertiseAddr, c.AdvertisePort = ipOf(g.cfg.Advertise.Addr()), int(g.cfg.Advertise.Port())
	c.ProtocolVersion = protocolVersion
	c.DelegateProtocolMin, c.DelegateProtocolMax, c.DelegateProtocolVersion = delegateVersion, delegateVersion, delegateVersion
	d := delegate{g}
	c.Delegate, c.Events, c.Alive, c.Ping, c.Conflict = d, d, d, d, d
	c.Logger = logger(g.cfg.Log)

	c.UDPBufferSize = burst * maxRoom // the transport splits packets to the path MTU
	c.EnableCompression = false
	c.TCPTimeout = streamTimeout
	c.ProbeInterval, c.ProbeTimeout = timing.Probe, timing.ProbeTimeout
	c.AwarenessMaxMultiplier = maxAwareness
	c.DisableTcpPingsForNode = g.skipTCPPing
	c.SuspicionMult = int((timing.Suspicion + timing.Probe - 1) / timing.Probe)
	c.SuspicionMaxTimeoutMult = maxSuspicion
	c.GossipInterval, c.PushPullInterval = timing.Gossip, timing.PushPull
	c.GossipNodes = fanOut
	c.DeadNodeReclaimTime = reclaimAfter
	c.HandoffQueueDepth = 4096 // a thousand nodes send this many messages at startup
	return c
}

// packet returns the current maximum UDP payload.
func (g *Gossip) packet() int { return max(minPacket, min(maxPacket, g.cfg.PacketSize())) }

// room returns the current plaintext capacity of a packet.
func (g *Gossip) room() int { return g.packet() - packetOverhead }

// segment returns the current TCP MSS. TCP's header is 12 bytes longer than UDP's.
func (g *Gossip) segment() int { return g.packet() - 12 }

// maxMessage returns the length of the largest message that fits into room, after the compound framing and the type
// bytes of the part and the message.
func maxMessage(room int) int {
	return room - compoundHeaderLen - 2*compoundPartLen - 1 - 1
}

// MaxMessage returns the current maximum message length in bytes. It depends on PacketSize.
func (g *Gossip) MaxMessage() int { return maxMessage(g.room()) }

// Broadcast queues a message for best-effort delivery to all other members: see Config.Behind. After ErrTooBig or
// ErrQueueFull the message is not sent; call Announce so that the others fetch the change. The local Deliver is not
// called. A message that is queued twice is sent twice as often.
func (g *Gossip) Broadcast(message []byte) error {
	if n, most := len(message), g.MaxMessage(); n == 0 || n > most {
		return fmt.Errorf("broadcasting %d bytes, 1 to %d are possible: %w", n, most, ErrTooBig)
	}
	return g.enqueue(append([]byte{messageBatch}, message...))
}

// Announce broadcasts this node's digest, so that lagging members fetch the missing changes. Use it for changes that
// Broadcast cannot carry. Without it, members notice them within a few probe intervals. It can fail with ErrQueueFull.
func (g *Gossip) Announce() error {
	return g.enqueue(g.claim().append([]byte{messageAnnounce}))
}

func (g *Gossip) enqueue(b []byte) error {
	g.seen.add(b)
	if err := g.queue.add(b); err != nil {
		return fmt.Errorf("queueing a message of %d bytes: %w", len(b)-1, err)
	}
	g.calm.wakeUp()
	return nil
}

// Leave tells the members that this node leaves, and waits until that was sent, or for the timeout. The node still
// answers until Close, but cannot join again.
func (g *Gossip) Leave(timeout time.Duration) error {
	if !g.enter() {
		return fmt.Errorf("leaving the cluster: %w", errClosed)
	}
	defer g.calls.Done()
	if timeout <= 0 {
		return fmt.Errorf("leaving the cluster: the timeout is %v, must be positive", timeout)
	}
	if err := g.list.Leave(timeout); err != nil {
		return fmt.Errorf("leaving the cluster: %w; others will see this node die instead", err)
	}
	return nil
}

// Answers probes the node with an ID at one address, and reports whether it answered within Timing.ProbeTimeout.
func (g *Gossip) Answers(nodeID string, at netip.AddrPort) bool {
	if !g.enter() {
		return false
	}
	defer g.calls.Done()
	_, err := g.list.Ping(nodeID, exactly(at))
	return err == nil
}

// Members returns all nodes, including this one, sorted by ID. Dead and departed nodes remain listed for 10 minutes.
func (g *Gossip) Members() []Member { return g.members.list() }

// States calls f with the state of each of Members, in no order. f must not call g.
func (g *Gossip) States(f func(nodeID string, state Kind)) { g.members.each(f) }

// SetKeys replaces the keys for later packets and streams. To rotate without interruption, append the new key on all
// nodes, then make it the first on all nodes, then remove the old key.
func (g *Gossip) SetKeys(keys [][]byte) error {
	ring, err := newKeyring(keys)
	if err != nil {
		return fmt.Errorf("replacing gossip keys: %w", err)
	}
	g.keys.Store(ring)
	return nil
}

// Stats returns the current counters.
func (g *Gossip) Stats() Stats {
	c := &g.count
	s := Stats{
		PacketsSent: c.packetsSent.Load(), PacketsReceived: c.packetsReceived.Load(),
		BytesSent: c.bytesSent.Load(), BytesReceived: c.bytesReceived.Load(),
		StreamsDialled: c.streamsDialled.Load(), StreamsAccepted: c.streamsAccepted.Load(),
		StreamBytesSent: c.streamBytesSent.Load(), StreamBytesReceived: c.streamBytesReceived.Load(),
		Delivered: c.delivered.Load(), Duplicates: c.duplicates.Load(), Spread: c.spread.Load(), Unknown: c.unknown.Load(),
		Queued: g.queue.len(), QueueDropped: c.queueDropped.Load(),
		RejectedCluster: c.rejectedCluster.Load(), RejectedKey: c.rejectedKey.Load(),
		RejectedMalformed: c.rejectedMalformed.Load(), RejectedBusy: c.rejectedBusy.Load(),
		Oversize: c.oversize.Load(), Heals: c.heals.Load(), Missing: int(c.missing.Load()),
		Health: g.list.GetHealthScore(),
	}
	s.Members, s.Suspect = g.members.counts()
	return s
}

// Run reports events and rejoins missing managers until ctx is done. It may be called once.
func (g *Gossip) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { g.reportEvents(ctx) })
	wg.Go(func() { g.rejoin(ctx) })
	if g.cfg.Hubs != nil {
		wg.Go(func() { g.announceToGuests(ctx) })
		wg.Go(func() { g.reviveGuests(ctx) })
		wg.Go(func() { g.watchHeard(ctx) })
		wg.Go(func() { g.exchangeAsGuest(ctx) })
	}
	wg.Wait()
	return nil
}

// reportEvents is the goroutine "events".
func (g *Gossip) reportEvents(ctx context.Context) {
	loop.Run(ctx, g.members.changed, func() time.Duration {
		events, wait := g.members.report()
		for _, e := range events {
			g.cfg.Events(e)
		}
		if wait <= 0 {
			return loop.Idle
		}
		return wait
	})
}

// Close stops all communication without announcing a leave. It waits for this package's goroutines, except those of Run
// and Join, which end soon. When it returns, Config.Deliver, Behind and Conflict are not running and are not called
// again. It may be called more than once.
func (g *Gossip) Close() error {
	g.entry.Lock()
	before := g.closed.Swap(true)
	g.entry.Unlock()
	g.calls.Wait()
	if before {
		return nil
	}
	err := g.list.Shutdown() // before calm.end, or the delayed probe would be sent and fail
	g.calm.end()
	g.joins.Wait()
	if err != nil {
		return fmt.Errorf("closing gossip: %w", err)
	}
	return nil
}

// Join exchanges membership with the nodes at addrs and returns how many it reached. The error covers the others. It
// takes about 10 s per 8 unresponsive addresses.
func (g *Gossip) Join(addrs []netip.AddrPort) (reached int, err error) {
	const atOnce = 8
	var group errgroup.Group
	group.SetLimit(atOnce)
	errs := make([]error, len(addrs))
	for i, a := range addrs {
		group.Go(func() error {
			errs[i] = g.joinOne(a)
			return nil
		})
	}
	_ = group.Wait() // errs has all of them
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	return len(addrs) - len(errs), errors.Join(errs...)
}

// joinOne is the goroutine "join".
func (g *Gossip) joinOne(a netip.AddrPort) error {
	if err := checkAddress("joined", a); err != nil {
		return err
	}
	if g.closed.Load() {
		return fmt.Errorf("joining %v: %w", a, errClosed)
	}
	if _, err := g.list.Join([]string{a.String()}); err != nil {
		if one := errors.Unwrap(err); one != nil {
			err = one // unwrap the single-element error list
		}
		return fmt.Errorf("joining %v: %w; check that it runs, that this host may reach its gossip port by TCP and UDP, "+
			"and that both have the same gossip keys", a, err)
	}
	return nil
}
