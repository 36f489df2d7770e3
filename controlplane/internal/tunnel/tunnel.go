package tunnel

import (
	"bytes"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/overlayd/overlayd/internal/loop"
)

// Config configures a Tunnel.
type Config struct {
	Self string // ID of this node
	// Connect opens a connection to the hub with an ID, on which that hub calls Serve.
	Connect func(ctx context.Context, hub string) (*tls.Conn, error)
	// InUse reports whether this host has overlay traffic. It is called every second on a node behind NAT.
	InUse func() bool
	// Receive handles a datagram from the node with a numeric ID. It must not keep the payload.
	Receive func(node uint64, payload []byte)
	Log     *slog.Logger
}

// Tunnel is this node's end of all sessions. Create it with New.
type Tunnel struct {
	cfg     Config
	self    netip.Addr // placeholder
	started int64
	settle  time.Duration // settleTime
	changed loop.Signal   // hubs or epoch
	copies  copies
	packets chan *memberlist.Packet
	streams chan net.Conn // for gossip

	behindNAT atomic.Bool

	mu      sync.Mutex
	control func(net.Conn)          // set while Run runs
	hubs    []string                // IDs, perhaps with this node's
	epoch   int                     // counts the reasons to replace all sessions
	links   map[netip.Addr]*link    // by the placeholder of the hub
	guests  map[netip.Addr][]*guest // of the nodes for which this one is a hub, the newest last
}

// New returns a Tunnel without hubs.
func New(cfg Config) *Tunnel {
	return &Tunnel{
		cfg: cfg, self: placeholderOf(cfg.Self), started: time.Now().UnixNano(), changed: loop.NewSignal(),
		packets: make(chan *memberlist.Packet, maxQueued), streams: make(chan net.Conn),
		links: map[netip.Addr]*link{}, guests: map[netip.Addr][]*guest{}, settle: settleTime,
	}
}

// SetHubs sets the IDs of the hubs, the preferred one first, and whether this node is behind NAT.
func (t *Tunnel) SetHubs(hubs []string, behindNAT bool) {
	t.behindNAT.Store(behindNAT)
	t.mu.Lock()
	defer t.mu.Unlock()
	if slices.Equal(hubs, t.hubs) {
		return
	}
	t.hubs = hubs
	t.changed.Notify()
}

// Reconnect replaces the sessions to the hubs, as after a change of this host's addresses.
func (t *Tunnel) Reconnect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.epoch++
	t.changed.Notify()
}

// HasHubs reports whether the cluster has hubs.
func (t *Tunnel) HasHubs() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.hubs) > 0
}

// Connected reports whether a hub can reach this node.
func (t *Tunnel) Connected() bool {
	return slices.ContainsFunc(t.allLinks(), (*link).works)
}

// sessionWith returns the session to a hub or a guest with a placeholder, or nil.
func (t *Tunnel) sessionWith(node netip.Addr) *session {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.links[node]; l != nil {
		return l.session
	}
	if all := t.guests[node]; len(all) > 0 {
		return all[len(all)-1].session
	}
	return nil
}

// receiverOf returns the handler for the datagrams from the node with a placeholder.
func (t *Tunnel) receiverOf(node netip.Addr) func([]byte) {
	number := numberOf(node)
	return func(payload []byte) { t.cfg.Receive(number, payload) }
}

// Send sends a gossip packet to the node with a placeholder, through all hubs. It never blocks, and may drop the packet.
func (t *Tunnel) Send(to netip.Addr, payload []byte) {
	if len(payload) > maxPayload {
		return
	}
	payload = bytes.Clone(payload)
	if s := t.guest(to); s != nil {
		s.send(packet{t.self, payload})
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, s := range t.links {
		s.send(packet{to, payload})
	}
}

// Packets has the gossip packets for this node. Their source is the sender's placeholder.
func (t *Tunnel) Packets() <-chan *memberlist.Packet { return t.packets }

// Streams has the gossip streams for this node.
func (t *Tunnel) Streams() <-chan net.Conn { return t.streams }

// takePacket passes on a packet for this node.
func (t *Tunnel) takePacket(p packet) {
	if !t.copies.isFirst(p.payload) {
		return
	}
	from := net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.node, 0))
	select {
	case t.packets <- &memberlist.Packet{Buf: p.payload, From: from, Timestamp: time.Now()}:
	default:
	}
}

// takeStream passes on a stream for this node.
func (t *Tunnel) takeStream(ctx context.Context, in *stream, service Service) {
	t.mu.Lock()
	control := t.control
	t.mu.Unlock()
	if isPort := service == Control || service == Gossip; !isPort || control == nil {
		_ = in.Close() // its sender gets no answer
		return
	}
	if !in.confirm() {
		return
	}
	if service == Control {
		control(in)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, openTime) // gossip may be restarting
	defer cancel()
	select {
	case t.streams <- in:
	case <-ctx.Done():
		_ = in.Close() // no data was exchanged
	}
}
