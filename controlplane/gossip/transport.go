package gossip

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	maxIncoming  = 128 // concurrent incoming streams
	maxPerSource = 16  // concurrent incoming streams per source address
	maxOwnAcks   = 8   // memberlist has one probe of its own under way
)

var errClosed = errors.New("gossip is closed")

// transport sits between memberlist and the network. It encrypts traffic and inspects the plaintext. See doc.go.
type transport struct {
	inner      memberlist.Transport
	tunnel     Tunnel // may be nil
	cluster    [8]byte
	keys       *atomic.Pointer[keyring]
	room       func() int // current plaintext capacity of a packet in bytes
	sent       func(part []byte)
	got        func(part []byte)
	afterRound func()                               // follows each packet of a gossip round, and may block; may be nil
	excuse     func(part []byte) (ack []byte)       // may answer an outgoing part in place of its receiver; may be nil
	beacon     func(nodeID string, from netip.Addr) // may be nil
	ackPayload func() []byte
	count      *counters
	standIn    standIn
	routes     routes

	packets chan *memberlist.Packet
	acks    chan []byte // made here, for this node's own probes
	streams chan net.Conn
	ctx     context.Context // ends with Shutdown
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	conns     map[*stream]struct{}
	incoming  int
	perSource map[netip.Addr]int
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

func (t *transport) start() {
	t.packets = make(chan *memberlist.Packet)
	t.acks = make(chan []byte, maxOwnAcks)
	t.streams = make(chan net.Conn)
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.conns = map[*stream]struct{}{}
	t.perSource = map[netip.Addr]int{}
	t.wg.Go(t.takePackets)
	t.wg.Go(t.takeStreams)
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	a, err := netip.ParseAddr(ip)
	if err != nil {
		return nil, 0, fmt.Errorf("reading the advertised address: %w", err)
	}
	return a.AsSlice(), port, nil
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// WriteTo implements memberlist.Transport.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress implements memberlist.NodeAwareTransport. It repacks the parts into packets that fit the path. It
// strips memberlist's checksum, which the authentication tag makes redundant.
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	ps := parts(b)
	for _, p := range ps {
		t.sent(p)
	}
	if len(ps) > 0 && isRoundPacket(ps[0]) && t.afterRound != nil {
		defer t.afterRound()
	}
	if len(ps) > 0 && t.excuse != nil {
		if ack := t.excuse(ps[0]); ack != nil {
			t.acknowledge(ack)
			ps = ps[1:]
		}
	}
	var errs []error
	if len(ps) > 0 {
		diverted, err := t.divertPing(ps[0], a)
		if diverted {
			ps = ps[1:]
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	ring, room, to := t.keys.Load(), t.room(), t.routes.to(a)
	for _, plain := range join(ps, room) {
		if len(plain) > room {
			t.count.oversize.Add(1) // not expected from memberlist; send it anyway
		}
		sealed, err := ring.sealPacket(t.cluster, plain)
		if err == nil {
			err = t.write(sealed, to)
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	if len(errs) == 1 {
		return time.Time{}, errs[0] // memberlist checks the error's type
	}
	return time.Now(), errors.Join(errs...)
}

// write sends a packet to each address. It fails only if all sends fail.
func (t *transport) write(sealed []byte, to []string) error {
	var failed error
	sent := false
	for _, addr := range to {
		t.count.packetsSent.Add(1)
		t.count.bytesSent.Add(uint64(len(sealed)))
		if err := t.send(sealed, addr); err != nil {
			failed = err
		} else {
			sent = true
		}
	}
	if sent {
		return nil
	}
	return failed
}

// takePackets is the goroutine "packets".
func (t *transport) takePackets() {
	tunnelled, _ := t.tunnelled()
	for {
		select {
		case p := <-tunnelled:
			t.takePacket(p)
		case p := <-t.inner.PacketCh():
			t.takePacket(p)
		case ack := <-t.acks:
			t.pass(&memberlist.Packet{Buf: ack, From: &net.UDPAddr{}, Timestamp: time.Now()})
		case <-t.ctx.Done():
			return
		}
	}
}

// takePacket decrypts and checks a packet. It passes a beacon to its handler, and any other valid packet to memberlist.
func (t *transport) takePacket(p *memberlist.Packet) {
	plain, err := t.keys.Load().openPacket(t.cluster, p.Buf)
	if err != nil {
		t.count.reject(err)
		return
	}
	if id := beaconSender(plain); id != "" && t.beacon != nil {
		t.beacon(id, parse(p.From.String()).Addr())
		return
	}
	ps := parts(plain)
	if slices.ContainsFunc(ps, func(p []byte) bool { return !packetPart(p) }) {
		t.count.reject(errMalformed)
		return
	}
	t.routes.note(p.From)
	t.count.packetsReceived.Add(1)
	t.count.bytesReceived.Add(uint64(len(p.Buf)))
	for _, part := range ps {
		t.got(part)
		t.standIn.noteRequest(time.Now(), part)
	}
	t.pass(&memberlist.Packet{Buf: plain, From: p.From, Timestamp: p.Timestamp})
}

// acknowledge hands memberlist an acknowledgement that no other node has sent. It does not block, because the goroutine that would read
// it sends pings too.
func (t *transport) acknowledge(ack []byte) {
	select {
	case t.acks <- ack:
	default:
	}
}

// pass hands a packet to memberlist.
func (t *transport) pass(p *memberlist.Packet) {
	select {
	case t.packets <- p:
	case <-t.ctx.Done():
	}
}

// DialTimeout implements memberlist.Transport.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if t.standIn.skipsStream(a) {
		return nil, errNotDue
	}
	var allowance time.Duration
	if isExchange := timeout >= streamTimeout; isExchange { // the next probe waits for a ping over TCP
		allowance = t.standIn.allowance(parse(a.Addr).Addr())
	}
	c, err := t.routes.dial(a, timeout+allowance, t.dial)
	if err != nil {
		return nil, err
	}
	s := newStream(c, t, true)
	s.allowance = allowance
	if !t.hold(s, netip.Addr{}) {
		return nil, errors.Join(errClosed, c.Close())
	}
	t.count.streamsDialled.Add(1)
	return s, nil
}

// takeStreams is the goroutine "streams".
func (t *transport) takeStreams() {
	_, tunnelled := t.tunnelled()
	for {
		select {
		case c := <-tunnelled:
			t.takeStream(c)
		case c := <-t.inner.StreamCh():
			t.takeStream(c)
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *transport) takeStream(c net.Conn) {
	s, source := newStream(c, t, false), parse(c.RemoteAddr().String()).Addr()
	s.allowance = t.standIn.allowance(source)
	if !t.hold(s, source) {
		t.count.rejectedBusy.Add(1)
		_ = c.Close() // no data was exchanged
		return
	}
	t.wg.Go(func() { t.greet(s) })
}

// greet is the goroutine "greeting". It passes a connection to memberlist only after authenticating its first record.
func (t *transport) greet(s *stream) {
	err := s.SetDeadline(time.Now().Add(streamTimeout))
	if err == nil {
		err = s.next()
	}
	if err != nil {
		t.count.reject(err)
		_ = s.Close() // the stream is already rejected
		return
	}
	t.count.streamsAccepted.Add(1)
	select {
	case t.streams <- s:
	case <-t.ctx.Done():
		_ = s.Close() // as Shutdown does
	}
}

// hold tracks a connection until it is closed, so that Shutdown can close it. It returns false at a connection limit or
// after Shutdown. source is invalid for an outgoing connection.
func (t *transport) hold(s *stream, source netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	if !s.dialled {
		if t.incoming >= maxIncoming || t.perSource[source] >= maxPerSource {
			return false
		}
		t.incoming++
		t.perSource[source]++
	}
	t.conns[s] = struct{}{}
	s.done = sync.OnceFunc(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.conns, s)
		if s.dialled {
			return
		}
		t.incoming--
		t.perSource[source]--
		if t.perSource[source] == 0 {
			delete(t.perSource, source)
		}
	})
	return true
}

// Shutdown implements memberlist.Transport. It ends all dials and connections, and waits for the transport's goroutines.
func (t *transport) Shutdown() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil
	}
	t.closed = true
	open := slices.Collect(maps.Keys(t.conns))
	t.mu.Unlock()

	// Shut down the inner transport first. It may block until its channels are drained.
	err := t.inner.Shutdown()
	t.cancel()
	for _, s := range open {
		_ = s.Close() // its user gets an error on the next read
	}
	t.wg.Wait()
	return err
}
