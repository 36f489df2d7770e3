package trace

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/kerneldrops"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/dataplane/header"
)

// answerTime covers two retransmissions of a SYN, and the kernel's three ARP requests.
const answerTime = 3500 * time.Millisecond

// replyTime is how long a datagram waits for a reply that its server need not send.
const replyTime = 500 * time.Millisecond

// queryID is the ID of the DNS query that a test packet to port 53 is.
const queryID = 0x6f76

// Probe is a socket that sends a test packet: a SYN, a ping, or a datagram. That is empty, or a query if it goes to port 53.
type Probe struct {
	*Track
	fd     int
	source netip.Addr // invalid = the kernel chooses
	size   int        // the IP length of a ping, in bytes; 0 = small

	failed   error // the socket's error
	answered bool
	attempts int
}

// Aim opens a socket in a watched namespace. If the kernel refuses that, Failed reports why. The kernel chooses the source, unless
// source is an address of the destination's family.
func (o *Observer) Aim(path string, protocol uint8, source netip.Addr, to netip.AddrPort) (*Probe, error) {
	from, err := o.place(path)
	if err != nil {
		return nil, err
	}
	p := &Probe{fd: -1}
	if source.BitLen() == to.Addr().BitLen() {
		p.source = source
	}
	f := Flow{protocol, netip.AddrPortFrom(p.source, 0), to}
	if err := from.ns.Do(func() error { p.failed = p.open(&f); return nil }); err != nil {
		return nil, err
	}
	p.Track, err = o.Expect(f)
	if err != nil {
		p.Close()
		return nil, err
	}
	p.origin = from
	return p, nil
}

// open creates the socket, and completes the flow.
func (p *Probe) open(f *Flow) (err error) {
	family, kind, protocol, source := unix.AF_INET, unix.SOCK_DGRAM, 0, netip.IPv4Unspecified()
	if f.Dst.Addr().Is6() {
		family, source = unix.AF_INET6, netip.IPv6Unspecified()
	}
	switch f.Protocol {
	case header.ProtoTCP:
		kind = unix.SOCK_STREAM
	case header.ProtoICMP:
		kind, protocol = unix.SOCK_RAW, map[int]int{unix.AF_INET: unix.IPPROTO_ICMP, unix.AF_INET6: unix.IPPROTO_ICMPV6}[family]
	}
	if p.source.IsValid() {
		source = p.source
	} else if r, err := lookUp(*f, nil, 0); err == nil && r.source.IsValid() { // otherwise sending fails too
		source = r.source
	}
	f.Src = netip.AddrPortFrom(source, 0)
	p.fd, err = unix.Socket(family, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return err
	}
	if f.Protocol == header.ProtoICMP {
		f.Src = netip.AddrPortFrom(source, uint16(1+rand.N(1<<16-1)))
		if p.source.IsValid() {
			if err := unix.Bind(p.fd, rawip.Sockaddr(netip.AddrPortFrom(source, 0))); err != nil {
				return err
			}
		}
		if family == unix.AF_INET6 {
			return unix.SetsockoptInt(p.fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO)
		}
		return unix.SetsockoptInt(p.fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO)
	}
	if err := unix.Bind(p.fd, rawip.Sockaddr(f.Src)); err != nil {
		return err
	}
	at, err := unix.Getsockname(p.fd)
	switch a := at.(type) {
	case *unix.SockaddrInet4:
		f.Src = netip.AddrPortFrom(source, uint16(a.Port))
	case *unix.SockaddrInet6:
		f.Src = netip.AddrPortFrom(source, uint16(a.Port))
	}
	return err
}

// Flow returns the flow of the test packet.
func (p *Probe) Flow() Flow { return p.flow }

// Failed returns the error of the socket so far.
func (p *Probe) Failed() error { return p.failed }

// Close closes the socket.
func (p *Probe) Close() {
	if p.fd >= 0 {
		unix.Close(p.fd)
		p.fd = -1
	}
}

// Fire sends the packet.
func (p *Probe) Fire() {
	if p.failed == nil && p.attempts == 0 {
		if err := unix.Connect(p.fd, rawip.Sockaddr(p.flow.Dst)); !errors.Is(err, unix.EINPROGRESS) {
			p.failed = err
		}
	}
	p.attempts++
	switch {
	case p.failed != nil:
	case p.flow.Protocol == header.ProtoICMP:
		p.failed = p.ping(p.size)
	case p.flow.Protocol == header.ProtoUDP:
		_, p.failed = unix.Write(p.fd, payload(p.flow))
	}
}

// payload returns the content of a test datagram.
func payload(f Flow) []byte {
	if f.Dst.Port() != 53 {
		return nil
	}
	// This asks for the name servers of the root, without recursion, so that every server answers at once.
	return append(be.AppendUint16(nil, queryID), 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1)
}

// ping sends an echo request of a size, which is also its sequence number.
func (p *Probe) ping(size int) error {
	b := make([]byte, max(size-rawip.HeaderLen(p.flow.Dst.Addr()), header.ICMPLen+8))
	be.PutUint16(b[4:], p.flow.Src.Port())
	be.PutUint16(b[6:], uint16(size))
	be.PutUint16(b[8:], p.flow.Src.Port()) // NAT does not change this copy
	b[0] = header.ICMPv6Echo
	if p.flow.Dst.Addr().Is4() {
		b[0] = header.ICMPEcho
		be.PutUint16(b[2:], ^checksum.Fold(checksum.Sum(b, 0)))
	}
	_, err := unix.Write(p.fd, b)
	return err
}

// echoes returns the sizes of the pings that have been answered since the last call.
func (p *Probe) echoes() (sizes []int) {
	buf := make([]byte, 128)
	for range 4096 {
		n, err := unix.Read(p.fd, buf)
		if errors.Is(err, unix.EAGAIN) {
			break
		} else if err != nil {
			p.failed = err
			continue
		}
		b, want := buf[:n], uint8(header.ICMPv6EchoReply)
		if p.flow.Dst.Addr().Is4() {
			b, want = b[min(n, 4*int(buf[0]&0xf)):], header.ICMPEchoReply
		}
		if len(b) >= header.ICMPLen && b[0] == want && be.Uint16(b[4:]) == p.flow.Src.Port() {
			sizes = append(sizes, int(be.Uint16(b[6:])))
		}
	}
	return sizes
}

// over reports whether the socket has a reply or an error.
func (p *Probe) over() bool {
	switch {
	case p.answered || p.failed != nil:
	case p.flow.Protocol == header.ProtoICMP:
		p.answered = slices.Contains(p.echoes(), p.size)
	case p.flow.Protocol == header.ProtoUDP:
		if _, err := unix.Read(p.fd, make([]byte, 1)); !errors.Is(err, unix.EAGAIN) {
			p.answered, p.failed = err == nil, err
		}
	default:
		switch errno, _ := unix.GetsockoptInt(p.fd, unix.SOL_SOCKET, unix.SO_ERROR); unix.Errno(errno) {
		case 0:
			_, notYet := unix.Getpeername(p.fd)
			p.answered = notYet == nil
		case unix.ECONNRESET, unix.EPIPE: // these come after the handshake
			p.answered = true
		default:
			p.failed = unix.Errno(errno)
		}
	}
	return p.answered || p.failed != nil
}

// Await waits for the fate of the packet that Fire has sent. It repeats a ping and a query each second, as TCP repeats its SYN.
func (p *Probe) Await(ctx context.Context) Fate {
	begin := time.Now()
	p.observer.until(ctx, answerTime, func() bool {
		if p.over() {
			return true
		}
		waited := time.Since(begin)
		if !expectsReply(p.flow) {
			last := p.requests().last()
			return p.lost() || (last.delivers() || last.leaves()) && waited > replyTime
		}
		if p.flow.Protocol != header.ProtoTCP && waited > time.Duration(p.attempts)*time.Second {
			p.Fire()
		}
		return p.lost() && waited > 1300*time.Millisecond // the second attempt has failed too
	})
	p.observer.linger(ctx, 50*time.Millisecond)
	p.over()
	if !p.answered {
		p.renewNeighborRequest(ctx)
	}
	return p.judge(outcome{answered: p.answered, failed: p.failed})
}

// renewNeighborRequest makes the kernel ask again for a next hop that it has given up on. A packet that has joined the queue after the
// last request is dropped without one of its own, and only a request shows how far the path works.
func (p *Probe) renewNeighborRequest(ctx context.Context) {
	const discardPort = 9
	gaveUp := slices.ContainsFunc(p.drops, func(d kerneldrops.Drop) bool {
		return d.Reason == "NEIGH_FAILED" && p.isOf(d, request, p.flow)
	})
	if !gaveUp {
		return
	}
	datagram := &Probe{fd: -1, source: p.source}
	defer datagram.Close()
	f := Flow{header.ProtoUDP, netip.AddrPortFrom(p.source, 0), netip.AddrPortFrom(p.flow.Dst.Addr(), discardPort)}
	if p.origin.ns.Do(func() error { return datagram.open(&f) }) == nil && unix.Sendto(datagram.fd, nil, 0, rawip.Sockaddr(f.Dst)) == nil {
		p.observer.linger(context.WithoutCancel(ctx), 50*time.Millisecond)
	}
}

func expectsReply(f Flow) bool { return f.Protocol != header.ProtoUDP || f.Dst.Port() == 53 }

// lost reports whether the kernel has dropped the request or the reply, in a way that healthy hosts do not.
func (t *Track) lost() bool {
	return slices.ContainsFunc(t.drops, func(d kerneldrops.Drop) bool {
		watched := slices.ContainsFunc(t.observer.places, func(p *Place) bool { return p.inode == d.Namespace })
		return watched && isLoss(&d) && (t.isOf(d, request, t.flow) || t.isOf(d, reply, t.flow.reverse()))
	})
}

// Comes waits for the first packet of a connection from elsewhere, or for a request for its address.
func (t *Track) Comes(ctx context.Context, most time.Duration) bool {
	return t.observer.until(ctx, most, func() bool { return len(t.requests()) > 0 })
}

// Follow waits for the fate of a packet that has come from elsewhere, and of its reply.
func (t *Track) Follow(ctx context.Context, most time.Duration) Fate {
	t.observer.until(ctx, most, func() bool {
		if !expectsReply(t.flow) {
			return t.lost() || t.requests().last().delivers()
		}
		return t.lost() || t.replies().last().leaves() || len(t.leg(refusal, Flow{})) > 0
	})
	if !expectsReply(t.flow) && t.requests().last().delivers() {
		t.observer.until(ctx, replyTime, func() bool { return t.lost() || t.replies().last().leaves() })
	}
	if t.flow.Protocol == header.ProtoTCP && len(t.replies()) > 0 {
		t.observer.until(ctx, time.Second/2, func() bool { return len(t.leg(handshake, Flow{}))+len(t.leg(abort, Flow{})) > 0 })
	}
	t.observer.linger(ctx, 50*time.Millisecond)
	return t.judge(outcome{})
}
