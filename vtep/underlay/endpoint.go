package underlay

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/fdstore"
)

const (
	receiveBuffer = 4 << 20 // bytes of socket buffer: 50 ms of 1 Gb/s while the reader is elsewhere
	sendBuffer    = 4 << 20
	// sendWait is how long a send may wait for room in the socket's buffer before the datagram counts as
	// dropped; a socket that also receives does not wait. Waiting is what slows TCP down to the device's pace.
	sendWait = 10 * time.Millisecond
	// The dynamic range of RFC 7348, section 5 and RFC 6335.
	firstSource, lastSource = 49152, 65535
	// MaxSegments is how many datagrams may go into one send: the limit before Linux 6.9, which allows 128.
	MaxSegments = 63
)

// Config says how to open an Endpoint.
type Config struct {
	Local     netip.Addr
	Port      uint16 // of VXLAN, here and at the peers
	TTL       int    // TTL or hop limit, 1 to 255
	Checksum  bool   // send outer UDP checksums; without, over IPv4, GSO is off too
	Receivers int    // receiving sockets, over which the kernel spreads flows
	// Readers is how many goroutines read them: receiver i belongs to reader i modulo Readers. The receivers of one
	// reader share the memory into which they receive. 0 = each has a reader of its own.
	Readers int
	Sources int // sending sockets, a power of two; 0 = send from the VXLAN port itself
	GSO     bool
	GRO     bool
	Batch   bool // several datagrams a system call
	Log     *slog.Logger
	Store   *fdstore.Store // keeps the sockets across a restart; may be nil
	// Hint is told of each ICMP or ICMPv6 message that says that a datagram was too big: to whom it was sent, what the
	// path is said to carry, in bytes with the IP header, and the beginning of the UDP payload that the message quotes,
	// as far as it quotes any, valid during the call. Anybody may have sent the message. Hint is called by whoever
	// sends, so that it must not block. nil: nobody is told.
	Hint func(remote netip.Addr, path int, quoted []byte)
}

// Endpoint is one local address of the underlay.
type Endpoint struct {
	Local     netip.Addr
	Receivers []*Receiver
	// Missing tells why something that was asked for is not there, by the names "gso" and "gro".
	Missing map[string]error

	log     *slog.Logger
	port    uint16
	hint    func(remote netip.Addr, path int, quoted []byte)
	batch   int // messages a system call
	sources []int
	ports   []uint16 // of the sources
	zero    int      // the socket of SendZeroChecksum; -1 = none
	owned   []int    // file descriptors to close
	slot    fdstore.Slot
	gso     bool
	failed  sync.Once // the log has been told of an error without a drop reason of its own

	icmpErrors atomic.Uint64 // how many were taken off the sockets

	mu       sync.Mutex
	icmp     map[netip.Addr]PeerError
	refusals map[netip.Addr]*refusal // by peer
}

// PeerError is the last ICMP error that came back for datagrams to a peer.
type PeerError struct {
	Err  unix.Errno // ECONNREFUSED for port unreachable, and so on
	Time time.Time
}

// Open opens the sockets of an endpoint. The error wraps unix.EADDRINUSE if the port is taken and
// unix.EADDRNOTAVAIL if no interface has the address.
func Open(c Config) (*Endpoint, error) {
	e := &Endpoint{
		Local: c.Local, Missing: map[string]error{}, log: c.Log, port: c.Port, hint: c.Hint, batch: 1, zero: -1,
		icmp: map[netip.Addr]PeerError{}, refusals: map[netip.Addr]*refusal{},
	}
	if c.Batch {
		e.batch = maxBatch
	}
	if err := e.open(c); err != nil {
		return nil, errors.Join(fmt.Errorf("opening UDP %v: %w", netip.AddrPortFrom(c.Local, c.Port), err), e.Close())
	}
	return e, nil
}

func (e *Endpoint) open(c Config) error {
	e.slot = c.Store.Slot("udp"+c.Local.String(), c.Port, c.Checksum, c.GRO, c.Receivers)
	e.owned = e.slot.Take(c.Receivers+c.Sources, nil)
	// With SO_REUSEPORT a second daemon of the same user could share the port unseen. A socket without it finds out.
	// If the port is ours already, it only finds out whether the host still has the address.
	port := c.Port
	if e.owned != nil {
		port = 0
	}
	fd, err := udpSocket(c)
	if err == nil {
		err = errors.Join(bind(fd, c.Local, port), unix.Close(fd))
	}
	e.gso = c.GSO
	if c.GSO && !c.Checksum && c.Local.Is4() {
		e.gso = false
		e.Missing["gso"] = errors.New("the outer checksum is off, and the kernel segments only with it")
	}
	for i := 0; i < c.Receivers+c.Sources && err == nil; i++ {
		switch fd, err = e.socket(c, i); {
		case err != nil:
		case localPort(fd) == c.Port, localPort(fd) == 0 && i < c.Receivers:
			err = e.receiver(fd, c)
		default:
			e.sources, err = append(e.sources, fd), e.source(fd, c)
		}
	}
	if err != nil {
		return err
	}
	e.slot.Put(e.owned...)
	// The store does not keep the order, and a flow must keep its source port.
	slices.SortFunc(e.sources, func(a, b int) int { return cmp.Compare(localPort(a), localPort(b)) })
	for _, fd := range e.sources {
		e.ports = append(e.ports, localPort(fd))
	}
	if c.Sources == 0 {
		r := e.Receivers[0]
		e.sources, e.ports = []int{r.fd}, []uint16{c.Port}
		r.drainErrors = func() { e.drainErrors(r.fd) }
		return e.sending(r.fd, c)
	}
	if c.Local.Is4() {
		return nil
	}
	// It needs a socket of its own, because the kernel segments only with checksums.
	if e.zero, err = e.socket(c, len(e.owned)); err != nil {
		return err
	}
	return errors.Join(e.source(e.zero, c), unix.SetsockoptInt(e.zero, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_TX, 1))
}

// socket returns e.owned[i], and opens it if it is the next one.
func (e *Endpoint) socket(c Config, i int) (int, error) {
	if i == len(e.owned) {
		fd, err := udpSocket(c)
		if err != nil {
			return -1, err
		}
		e.owned = append(e.owned, fd)
	}
	return e.owned[i], nil
}

// receiver makes a socket receive on the VXLAN port.
func (e *Endpoint) receiver(fd int, c Config) (err error) {
	if c.Receivers > 1 {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
	}
	err = errors.Join(err, setBuffer(fd, unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, receiveBuffer))
	// A stranger who quotes this port, which everybody knows, must not make the kernel believe in a smaller path: what
	// only receives takes no ICMP messages about sizes. One that sends too is set otherwise afterwards.
	// Linux 7.3 accepts them for any port. overlayd's own MTUs do not depend on that: see link.RouteTo.
	if c.Local.Is4() {
		err = errors.Join(err,
			unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTOS, 1),
			unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_INTERFACE))
	} else {
		err = errors.Join(err,
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVTCLASS, 1),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_INTERFACE),
			// A peer may leave the checksum out (RFC 6935, for tunnels such as this).
			unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_RX, 1))
	}
	if c.GRO {
		if gro := unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1); gro != nil {
			e.Missing["gro"] = fmt.Errorf("setting UDP_GRO: %w", gro)
		}
	}
	if err = errors.Join(err, unix.SetNonblock(fd, true)); err == nil && localPort(fd) == 0 {
		err = bind(fd, c.Local, c.Port)
	}
	var shared *buffers
	if i := len(e.Receivers) - cmp.Or(c.Readers, c.Receivers); i >= 0 {
		shared = e.Receivers[i].buffers
	}
	e.Receivers = append(e.Receivers, newReceiver(fd, c, shared))
	return err
}

// source makes a socket one that only sends. It gets a random port, unless it has one.
func (e *Endpoint) source(fd int, c Config) (err error) {
	if err := e.sending(fd, c); err != nil || localPort(fd) != 0 {
		return err
	}
	// What strangers send to this port is discarded before it takes memory.
	none := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K, K: 0}}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &none[0]}); err != nil {
		return fmt.Errorf("attaching a filter: %w", err)
	}
	const tries = 64
	for range tries {
		port := firstSource + rand.IntN(lastSource-firstSource+1)
		if port == int(c.Port) {
			continue
		}
		err = bind(fd, c.Local, uint16(port))
		if !errors.Is(err, unix.EADDRINUSE) {
			return err
		}
	}
	return fmt.Errorf("finding a free source port from %d to %d in %d tries: %v", firstSource, lastSource, tries, err)
}

// sending sets what a socket that sends needs.
func (e *Endpoint) sending(fd int, c Config) error {
	wait := unix.NsecToTimeval(sendWait.Nanoseconds())
	err := errors.Join(
		setBuffer(fd, unix.SO_SNDBUFFORCE, unix.SO_SNDBUF, sendBuffer),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &wait))
	if c.Local.Is4() {
		err = errors.Join(err,
			unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE),
			unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TTL, c.TTL),
			unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVERR, 1))
		if !c.Checksum {
			err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1))
		}
	} else {
		err = errors.Join(err,
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS, c.TTL),
			// The entropy is in the source port. A flow label too would have to be the same for what does not
			// pass a socket.
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_AUTOFLOWLABEL, 0),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVERR, 1))
	}
	if err != nil {
		return fmt.Errorf("setting socket options: %w", err)
	}
	if e.gso {
		// 0 is the default and changes nothing, but a kernel without UDP_SEGMENT refuses it.
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT, 0); err != nil {
			e.gso = false
			e.Missing["gso"] = fmt.Errorf("setting UDP_SEGMENT: %w", err)
		}
	}
	return nil
}

// GSO reports whether sends carry several datagrams, but for those to Refused.
func (e *Endpoint) GSO() bool { return e.gso }

// Buckets returns the number of sources.
func (e *Endpoint) Buckets() int { return len(e.sources) }

// Ports returns the ports of the sources.
func (e *Endpoint) Ports() []uint16 { return slices.Clone(e.ports) }

// Source is a socket that only sends. To it come the ICMP errors for what leaves from its port, be it sent by it or not.
type Source struct {
	e  *Endpoint
	fd int
}

// SourceSockets returns the sockets that only send.
func (e *Endpoint) SourceSockets() []Source {
	var out []Source
	for _, fd := range e.sources {
		if len(e.Receivers) == 0 || fd != e.Receivers[0].fd {
			out = append(out, Source{e, fd})
		}
	}
	return out
}

// FD returns the descriptor to wait on: it has an error to report when ICMP errors have come, and nothing to read ever.
func (s Source) FD() int { return s.fd }

// Hear takes note of the ICMP errors that have come. Sends do so too, so that it is of use where none is under way.
func (s Source) Hear() {
	s.e.drainErrors(s.fd)
	// What has no place in the queue must not keep the socket ready.
	_, _ = unix.GetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_ERROR)
}

// PeerErrors returns the last ICMP error for each peer that one came back for.
func (e *Endpoint) PeerErrors() map[netip.Addr]PeerError {
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.icmp)
}

// Overflow returns how many datagrams the kernel dropped because a receive buffer was full.
func (e *Endpoint) Overflow() uint64 {
	var n uint64
	for _, r := range e.Receivers {
		n += r.overflow()
	}
	return n
}

// Close closes all sockets. No Receive or Send may be under way.
func (e *Endpoint) Close() error {
	e.slot.Release()
	var errs []error
	for _, fd := range e.owned {
		errs = append(errs, unix.Close(fd))
	}
	e.Receivers, e.owned, e.slot = nil, nil, fdstore.Slot{}
	return errors.Join(errs...)
}

func udpSocket(c Config) (int, error) {
	family := unix.AF_INET
	if c.Local.Is6() {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.IPPROTO_UDP)
	if err != nil {
		return -1, fmt.Errorf("making a socket: %w", err)
	}
	if family == unix.AF_INET6 {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1); err != nil {
			return -1, errors.Join(err, unix.Close(fd))
		}
	}
	return fd, nil
}

// localPort returns the port of a socket, or 0 if it is not bound.
func localPort(fd int) uint16 {
	switch a, _ := unix.Getsockname(fd); a := a.(type) {
	case *unix.SockaddrInet4:
		return uint16(a.Port)
	case *unix.SockaddrInet6:
		return uint16(a.Port)
	}
	return 0
}

func bind(fd int, a netip.Addr, port uint16) error { return unix.Bind(fd, socketAddress(a, port)) }

// setBuffer asks for more than net.core.*mem_max first, which needs CAP_NET_ADMIN.
func setBuffer(fd, force, plain, size int) error {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, force, size) == nil {
		return nil
	}
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, plain, size)
}
