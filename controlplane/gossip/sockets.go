package gossip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/loop"
)

const (
	// readBuffer exceeds any valid packet, so only foreign packets are truncated.
	readBuffer    = 4096
	receiveBuffer = 2 << 20 // bytes of socket buffer
	// retry is the delay after a socket error, such as EMFILE.
	retry = 100 * time.Millisecond
)

// sockets holds a node's UDP and TCP sockets. It replaces memberlist's transport, which sends from its first address
// regardless of family and allocates 64 KiB per packet.
type sockets struct {
	segment func() int // the largest TCP segment in bytes
	ends    []*end
	packets chan *memberlist.Packet
	streams chan net.Conn

	ctx    context.Context // ends dialling
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// end holds the sockets bound to one address.
type end struct {
	addr netip.AddrPort
	udp  *net.UDPConn
	tcp  *net.TCPListener
	mss  int // MSS currently set on tcp
}

var _ memberlist.Transport = (*sockets)(nil)

// listen opens sockets on all addresses. Outgoing connections use the bound address of their family. If that is
// unspecified, the kernel chooses, because the advertised address need not be local.
func listen(bind []netip.AddrPort, segment func() int) (*sockets, error) {
	s := &sockets{segment: segment, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	for _, a := range bind {
		e, err := s.open(a)
		if err != nil {
			hint := ""
			if errors.Is(err, unix.EADDRINUSE) {
				hint = "; another program has this port: stop it, or choose another gossip port"
			}
			return nil, errors.Join(fmt.Errorf("listening on %v: %w%s", a, err, hint), s.close())
		}
		s.ends = append(s.ends, e)
	}
	for _, e := range s.ends {
		s.wg.Go(func() { s.receive(e) })
		s.wg.Go(func() { s.accept(e) })
	}
	return s, nil
}

func (s *sockets) open(a netip.AddrPort) (*end, error) {
	e := &end{addr: a, mss: s.segment()}
	c := net.ListenConfig{Control: s.prepare}
	u, err := c.ListenPacket(s.ctx, network("udp", a.Addr()), a.String())
	if err != nil {
		return nil, err
	}
	e.udp = u.(*net.UDPConn)
	l, err := c.Listen(s.ctx, network("tcp", a.Addr()), a.String())
	if err != nil {
		return nil, errors.Join(err, e.udp.Close())
	}
	e.tcp = l.(*net.TCPListener)
	return e, nil
}

// network returns a single-family network name. Plain "udp" would open a dual-stack socket.
func network(name string, a netip.Addr) string {
	if a.Is4() {
		return name + "4"
	}
	return name + "6"
}

// prepare sets the options of a socket before it is bound or connected.
func (s *sockets) prepare(network, _ string, c syscall.RawConn) error {
	var err error
	set := func(fd, level, option, value int, name string) {
		if e := unix.SetsockoptInt(fd, level, option, value); e != nil {
			err = errors.Join(err, fmt.Errorf("setting %s: %w", name, e))
		}
	}
	control := c.Control(func(f uintptr) {
		fd := int(f)
		switch network {
		case "tcp4", "tcp6":
			set(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, s.segment(), "TCP_MAXSEG")
		case "udp4":
			// Clear DF and ignore ICMP: packets already fit the path MTU.
			set(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_OMIT, "IP_MTU_DISCOVER")
			set(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer, "SO_RCVBUF")
		case "udp6":
			set(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_OMIT, "IPV6_MTU_DISCOVER")
			set(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer, "SO_RCVBUF")
		}
	})
	return errors.Join(control, err)
}

// updateMSS updates the listeners' MSS to the current path MTU. New connections inherit it.
func (s *sockets) updateMSS(log *slog.Logger) {
	want := s.segment()
	for _, e := range s.ends {
		if e.mss == want {
			continue
		}
		raw, err := e.tcp.SyscallConn()
		if err == nil {
			control := raw.Control(func(fd uintptr) {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, want)
			})
			err = errors.Join(err, control)
		}
		if err != nil {
			log.Warn("gossip: cannot set the segment size of incoming connections", "address", e.addr, "bytes", want, "error", err)
			continue
		}
		e.mss = want
	}
}

// receive is the goroutine "udp".
func (s *sockets) receive(e *end) {
	buf := make([]byte, readBuffer)
	for {
		n, from, err := e.udp.ReadFromUDPAddrPort(buf)
		if err != nil {
			if !loop.Sleep(s.ctx, retry) {
				return
			}
			continue
		}
		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}
		select {
		case s.packets <- p:
		case <-s.ctx.Done():
			return
		}
	}
}

// accept is the goroutine "tcp".
func (s *sockets) accept(e *end) {
	for {
		c, err := e.tcp.Accept()
		if err != nil {
			if !loop.Sleep(s.ctx, retry) {
				return
			}
			continue
		}
		select {
		case s.streams <- c:
		case <-s.ctx.Done():
			_ = c.Close() // no data was exchanged
			return
		}
	}
}

// FinalAdvertiseAddr implements memberlist.Transport. It is never called, because transport wraps this type.
func (s *sockets) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	return net.ParseIP(ip), port, nil
}

// endTo parses an address and returns the sockets for its family.
func (s *sockets) endTo(addr string) (*end, netip.AddrPort, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, to, err
	}
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	for _, e := range s.ends {
		if e.addr.Addr().Is4() == to.Addr().Is4() {
			return e, to, nil
		}
	}
	return nil, to, fmt.Errorf("no address of this family to send from to %v: listen on one, or have the node advertise another", to.Addr())
}

// WriteTo implements memberlist.Transport.
func (s *sockets) WriteTo(b []byte, addr string) (time.Time, error) {
	e, to, err := s.endTo(addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = e.udp.WriteToUDPAddrPort(b, to)
	return time.Now(), err
}

// DialTimeout implements memberlist.Transport.
func (s *sockets) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	e, to, err := s.endTo(addr)
	if err != nil {
		return nil, err
	}
	d := net.Dialer{Timeout: timeout, Control: s.prepare}
	if from := e.addr.Addr(); !from.IsUnspecified() {
		d.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	}
	return d.DialContext(s.ctx, network("tcp", to.Addr()), to.String())
}

// PacketCh implements memberlist.Transport.
func (s *sockets) PacketCh() <-chan *memberlist.Packet { return s.packets }

// StreamCh implements memberlist.Transport.
func (s *sockets) StreamCh() <-chan net.Conn { return s.streams }

// Shutdown implements memberlist.Transport. It ends dialling too.
func (s *sockets) Shutdown() error {
	err := s.close()
	s.wg.Wait()
	return err
}

func (s *sockets) close() error {
	s.cancel()
	var errs []error
	for _, e := range s.ends {
		errs = append(errs, e.udp.Close(), e.tcp.Close())
	}
	return errors.Join(errs...)
}
