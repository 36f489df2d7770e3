package gossiptest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Link describes the path between two nodes.
type Link struct {
	Latency time.Duration // one way
	Jitter  time.Duration // added to Latency, random from 0 to this
	Loss    float64       // fraction of packets lost, 0 to 1
	// MTU is the size in bytes of the largest IP packet, including the IP and UDP headers. Larger packets are silently
	// dropped. 0 = no limit.
	MTU int
}

// Counts holds a transport's traffic counters. Byte counts cover payloads.
type Counts struct {
	PacketsSent, PacketsReceived         uint64
	BytesSent, BytesReceived             uint64
	StreamsDialled                       uint64
	StreamBytesSent, StreamBytesReceived uint64
	Lost                                 uint64 // packets sent that did not arrive
}

// Packet is a packet in flight.
type Packet struct {
	From, To netip.AddrPort
	Payload  []byte // must not be modified
}

// Network connects transports. Create it with NewNetwork.
type Network struct {
	mu         sync.Mutex
	random     *rand.Rand
	link       Link
	transports map[netip.AddrPort]*Transport
	group      map[netip.AddrPort]int // 0 = no group
	oneWay     []cut
	tap        func(Packet)
}

// cut is a one-way partition.
type cut struct {
	from, to []netip.AddrPort
}

// NewNetwork returns a network of perfect links.
func NewNetwork(seed uint64) *Network {
	return &Network{
		random:     rand.New(rand.NewPCG(seed, 0)),
		transports: map[netip.AddrPort]*Transport{},
	}
}

// SetLink applies l to all paths.
func (n *Network) SetLink(l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link = l
}

// Partition blocks traffic between groups in both directions. Unlisted nodes form one more group. It replaces an
// earlier partition.
func (n *Network) Partition(groups ...[]netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.group = map[netip.AddrPort]int{}
	for i, g := range groups {
		for _, a := range g {
			n.group[a] = i + 1
		}
	}
}

// CutOneWay drops all traffic from the nodes in from to the nodes in to.
func (n *Network) CutOneWay(from, to []netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.oneWay = append(n.oneWay, cut{slices.Clone(from), slices.Clone(to)})
}

// Heal ends all partitions.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.group, n.oneWay = nil, nil
}

// Tap calls f for every packet sent, even a lost one. f must not block or call the Network. nil removes the tap.
func (n *Network) Tap(f func(Packet)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.tap = f
}

// Inject delivers a packet immediately, with any source address.
func (n *Network) Inject(p Packet) error {
	n.mu.Lock()
	to := n.transports[p.To]
	n.mu.Unlock()
	if to == nil {
		return fmt.Errorf("injecting a packet to %v: there is no transport", p.To)
	}
	to.deliver(p.From, append([]byte(nil), p.Payload...))
	return nil
}

// Transport creates a transport at an address. An address can be reused after Shutdown.
func (n *Network) Transport(a netip.AddrPort) (*Transport, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.transports[a] != nil {
		return nil, fmt.Errorf("creating a transport at %v: the address is in use", a)
	}
	t := &Transport{
		net: n, addr: a, done: make(chan struct{}),
		packets: make(chan *memberlist.Packet, socketBuffer),
		streams: make(chan net.Conn),
	}
	n.transports[a] = t
	return t, nil
}

// passes reports whether traffic can flow from one node to another. The lock must be held.
func (n *Network) passes(from, to netip.AddrPort) bool {
	if n.group != nil && n.group[from] != n.group[to] {
		return false
	}
	return !slices.ContainsFunc(n.oneWay, func(c cut) bool { return slices.Contains(c.from, from) && slices.Contains(c.to, to) })
}

// delay returns the latency plus random jitter. The lock must be held.
func (n *Network) delay() time.Duration {
	d := n.link.Latency
	if n.link.Jitter > 0 {
		d += time.Duration(n.random.Int64N(int64(n.link.Jitter) + 1))
	}
	return d
}

// send schedules the delivery of a packet. It returns false if the packet is dropped.
func (n *Network) send(from, to netip.AddrPort, b []byte) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.tap != nil {
		n.tap(Packet{From: from, To: to, Payload: b})
	}
	headers := 28
	if to.Addr().Is6() {
		headers = 48
	}
	t := n.transports[to]
	switch {
	case t == nil, !n.passes(from, to), n.link.MTU > 0 && len(b)+headers > n.link.MTU:
		return false
	case n.link.Loss > 0 && n.random.Float64() < n.link.Loss:
		return false
	}
	time.AfterFunc(n.delay(), func() { t.deliver(from, b) })
	return true
}

// reach returns the transport at to and the one-way delay, if the path works in both directions.
func (n *Network) reach(from, to netip.AddrPort) (*Transport, time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t := n.transports[to]
	if t == nil || !n.passes(from, to) || !n.passes(to, from) {
		return nil, 0
	}
	return t, n.delay()
}
