package pathmtu

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/overlayd/overlayd/dataplane/addr"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/probe"
)

const (
	vxlanPort = header.VXLANPort
	poolPort  = 65000
)

// siteKind is what lies between a node and the internet.
type siteKind int

const (
	public     siteKind = iota
	oneToOne            // 1:1 NAT, whose public address the node does not advertise
	keepsPorts          // masquerade
	drawsPorts          // masquerade with a random port for each destination
	siteKinds
)

// internet is a world whose datagrams have ports, and pass routers with NAT.
type internet struct {
	*world
	nodes   []*node
	sites   []*site
	cut     map[[2]*site]bool
	flows   map[[2]netip.Addr]*flow
	timeout time.Duration // of a mapping without traffic
}

type site struct {
	kind     siteKind
	outside  netip.Addr
	mtu      int
	noUDP    bool    // its router drops all UDP
	loss     float64 // in each direction
	mappings []*mapping
	uplink   *line // nil = it never queues
	bytes    int   // of UDP in both directions, with Ethernet headers
}

// mapping admits datagrams from remote only.
type mapping struct {
	node         *node
	inside, port uint16
	remote       netip.AddrPort
	used         time.Time
}

// node is a host with the part of the packet path that handles a relay's header.
type node struct {
	*host
	net          *internet
	site         *site
	name, local  netip.Addr
	relays, down bool
	forbidden    netip.Addr            // its route there is not allowed
	noTLS        bool                  // its connections take no datagrams, as those of 0.6.0
	received     map[netip.Addr]uint64 // frames, by sender
	sentByTLS    int
}

func newInternet(t testing.TB, seed uint64) *internet {
	return &internet{world: newWorld(t, seed), cut: map[[2]*site]bool{}, flows: map[[2]netip.Addr]*flow{}, timeout: 30 * time.Second}
}

func (w *internet) nextOutside() netip.Addr {
	w.count++
	return netip.AddrFrom4([4]byte{198, 18, byte(w.count >> 8), byte(w.count)})
}

// add adds a node at a site of its own.
func (w *internet) add(kind siteKind) *node {
	s := &site{kind: kind, outside: w.nextOutside(), mtu: 1500}
	w.sites = append(w.sites, s)
	return w.addAt(s)
}

// addAt adds a node. The first ones of all sites with masquerade have the same private address.
func (w *internet) addAt(s *site) *node {
	n := &node{net: w, site: s, name: s.outside, local: s.outside, received: map[netip.Addr]uint64{}}
	switch s.kind {
	case oneToOne:
		n.local = netip.AddrFrom4([4]byte{172, 16, 0, byte(len(w.nodes))})
		n.name = n.local
	case keepsPorts, drawsPorts:
		n.local, n.name = netip.MustParseAddr("192.168.1.10"), addr.Placeholder(uint64(len(w.nodes)))
		for w.inside(s, n.local) != nil {
			n.local = n.local.Next()
		}
	}
	n.host = w.host(1500)
	n.ways = func(remote netip.Addr) (Route, error) {
		if remote == n.forbidden {
			return Route{}, fmt.Errorf("by eth1: %w", ErrForbidden)
		}
		return Route{Local: n.local, Device: "eth0", MTU: 1500}, nil
	}
	cfg := n.prober.cfg
	cfg.Port = vxlanPort
	cfg.Send = func(_, to netip.Addr, b []byte) error {
		return n.sendTo(poolPort, netip.AddrPortFrom(to, vxlanPort), b)
	}
	cfg.SendSymmetric = func(_ netip.Addr, to netip.AddrPort, b []byte) error { return n.sendTo(vxlanPort, to, b) }
	cfg.SendTLS = n.sendTLS
	cfg.Received = func(peer netip.Addr) uint64 { return n.received[peer] }
	n.prober, _ = newProber(cfg, w.rng.Uint64)
	w.nodes = append(w.nodes, n)
	return n
}

func (w *internet) inside(s *site, local netip.Addr) *node {
	for _, n := range w.nodes {
		if n.site == s && n.local == local {
			return n
		}
	}
	return nil
}

// start tells each node about the others, as the agent does. The hubs relay unless the test has cleared that.
func (w *internet) start(hubs ...*node) {
	keys, _ := probe.NewKeys([][]byte{make([]byte, probe.KeyLen)})
	var list []Hub
	for _, h := range hubs {
		list = append(list, Hub{Address: h.name, Relays: h.relays})
	}
	for _, n := range w.nodes {
		var peers []Peer
		for _, other := range w.nodes {
			p := Peer{Address: other.name, Node: true}
			if addr.IsPlaceholder(n.name) && addr.IsPlaceholder(other.name) && other.local != n.local {
				p.Candidates = []netip.Addr{other.local}
			}
			if other != n {
				peers = append(peers, p)
			}
		}
		n.prober.SetKeys(keys, n.name)
		n.prober.SetHubs(list)
		w.at(time.Duration(w.rng.IntN(300))*time.Millisecond, func() { n.setPeers(peers...) })
	}
}

// budgetFor makes the running nodes probe as rarely as they would among so many peers.
func (w *internet) budgetFor(peers int) {
	for _, n := range w.nodes {
		n.prober.engine.budget.peers = peers
	}
}

func (w *internet) relay() *node {
	n := w.add(public)
	n.relays = true
	return n
}

// sendTo takes a datagram through both routers. No router has hairpin NAT.
func (n *node) sendTo(port uint16, to netip.AddrPort, b []byte) error {
	w, b := n.net, slices.Clone(b)
	size := len(b) + headersLen(to.Addr())
	if n.down {
		return nil
	}
	if neighbor := w.inside(n.site, to.Addr()); neighbor != nil {
		w.at(time.Millisecond, func() { neighbor.arrive(netip.AddrPortFrom(n.local, port), b) })
		return nil
	}
	from := netip.AddrPortFrom(n.site.outside, n.translate(port, to))
	n.site.bytes += header.EthernetLen + size
	wait, fits := n.site.uplink.enqueue(w.now, size)
	for _, s := range w.sites {
		blocked := s.noUDP || n.site.noUDP || w.cut[[2]*site{s, n.site}] || w.cut[[2]*site{n.site, s}]
		lost := s.loss+n.site.loss > 0 && w.rng.Float64() < s.loss+n.site.loss
		if blocked || lost || !fits || s.outside != to.Addr() || s == n.site || size > min(s.mtu, n.site.mtu) {
			continue
		}
		w.at(wait+10*time.Millisecond, func() {
			s.bytes += header.EthernetLen + size
			if target := w.admit(s, from, to.Port()); target != nil {
				target.arrive(from, b)
			}
		})
	}
	return nil
}

// translate returns the outside port of a flow.
func (n *node) translate(port uint16, to netip.AddrPort) uint16 {
	w, s := n.net, n.site
	if s.kind <= oneToOne {
		return port
	}
	s.mappings = slices.DeleteFunc(s.mappings, func(m *mapping) bool { return w.now.Sub(m.used) > w.timeout })
	outside := port
	for _, m := range s.mappings {
		if m.node == n && m.inside == port && m.remote == to {
			m.used = w.now
			return m.port
		}
		if m.node == n && m.inside == port {
			outside = m.port
		}
	}
	taken := slices.ContainsFunc(s.mappings, func(m *mapping) bool { return m.port == outside && m.node != n })
	if s.kind == drawsPorts || taken {
		outside = uint16(10000 + w.rng.IntN(50000))
	}
	s.mappings = append(s.mappings, &mapping{n, port, outside, to, w.now})
	return outside
}

// admit returns the node at whose VXLAN port a datagram arrives, or nil.
func (w *internet) admit(s *site, from netip.AddrPort, port uint16) *node {
	if s.kind <= oneToOne && port == vxlanPort {
		return w.nodes[slices.IndexFunc(w.nodes, func(n *node) bool { return n.site == s })]
	}
	for _, m := range s.mappings {
		if m.port == port && m.remote == from && m.inside == vxlanPort && w.now.Sub(m.used) <= w.timeout {
			m.used = w.now
			return m.node
		}
	}
	return nil
}

// sender returns the peer from which the packet path accepts datagrams with this source.
func (n *node) sender(from netip.AddrPort) (name netip.Addr) {
	for _, other := range n.net.nodes {
		c := n.told[other.name]
		if slices.Contains(c.AcceptPorts, from) || !name.IsValid() && slices.Contains(c.Accept, from.Addr()) {
			name = c.Peer
		}
	}
	return name
}

func (n *node) arrive(from netip.AddrPort, b []byte) {
	n.receive(Source{Addr: from.Addr(), Port: from.Port()}, n.sender(from), b)
}

func (n *node) receive(source Source, sender netip.Addr, b []byte) {
	size := len(b) + headersLen(source.Addr)
	switch {
	case n.down, header.IsRelay(b) && !sender.IsValid():
		return
	case !header.IsRelay(b):
	case header.Relay(b).Forwarded():
		source, b = Source{Addr: header.Relay(b).Node(), Relay: sender, TLS: source.TLS}, b[header.RelayLen:]
	default:
		if c := n.told[header.Relay(b).Node()]; n.relays && !c.Relay.IsValid() {
			header.Relay(b).EncodeFrom(sender)
			n.sendBy(c, b)
		}
		return
	}
	if string(b) == aFrame {
		n.frameFrom(source, sender)
		return
	}
	n.prober.ReceiveFrom(n.local, source, b, size)
	n.wake()
}

func (n *node) sendBy(c Choice, b []byte) {
	if c.TLS {
		_ = n.sendTLS(cmp.Or(c.Relay, c.Peer), b)
	} else if c.Port != 0 {
		_ = n.sendTo(vxlanPort, netip.AddrPortFrom(c.Remote, c.Port), b)
	} else if c.Remote.Is4() {
		_ = n.sendTo(poolPort, netip.AddrPortFrom(c.Remote, vxlanPort), b)
	}
}

const aFrame = "frame"

// frameFrom counts a frame under its sender.
func (n *node) frameFrom(source Source, sender netip.Addr) {
	if source.Relay.IsValid() {
		sender = source.Addr
	}
	n.received[sender]++
	if f := n.net.flows[[2]netip.Addr{sender, n.name}]; f != nil {
		f.arrived++
		f.longestPause, f.last = max(f.longestPause, n.net.now.Sub(f.last)), n.net.now
	}
}

// flow is one frame every 20 ms.
type flow struct {
	sent, arrived int
	last          time.Time
	longestPause  time.Duration
}

func (w *internet) flow(from, to *node) *flow {
	f := &flow{last: w.now}
	w.flows[[2]netip.Addr{from.name, to.name}], from.stream[to.name] = f, true
	var tick func()
	tick = func() {
		c, b := from.told[to.name], []byte(aFrame)
		if c.Relay.IsValid() {
			b = append(make([]byte, header.RelayLen), b...)
			header.Relay(b).EncodeTo(to.name)
		}
		f.sent++
		from.sendBy(c, b)
		w.at(20*time.Millisecond, tick)
	}
	tick()
	return f
}

// reaches reports whether n has a proven path to a peer, and whether that is relayed.
func (n *node) reaches(peer *node) (proven, relayed bool) {
	c := n.told[peer.name]
	return c.State == StateReachable && c.Settled, c.Relay.IsValid()
}

func (n *node) String() string { return fmt.Sprintf("%v (kind %d)", n.name, n.site.kind) }
