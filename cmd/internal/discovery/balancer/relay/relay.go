package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// DialTime is how long a connection to the server may take.
	DialTime = 3 * time.Second
	// udpIdle ends a silent UDP flow.
	udpIdle = 90 * time.Second
	// retryAfter is the pause after an error of the socket, such as a lack of descriptors.
	retryAfter = 100 * time.Millisecond
)

// Limit bounds the flows of several relays, so that clients cannot use up the daemon's descriptors.
type Limit struct{ slots chan struct{} }

// NewLimit returns a Limit of n flows.
func NewLimit(n int) *Limit { return &Limit{make(chan struct{}, n)} }

// Relay is one listening socket.
type Relay struct {
	Port uint16 // chosen by the kernel

	dial    func() (net.Conn, error)
	limit   *Limit
	full    atomic.Bool // it has dropped a flow since the last TakeError
	open    context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu    sync.Mutex
	flows map[netip.AddrPort]*net.UDPConn // by the client
}

// Start listens on an address in the network namespace of the calling thread. protocol is "tcp" or "udp". dial connects to the
// server with that protocol, from any goroutine.
func Start(protocol string, at netip.Addr, dial func() (net.Conn, error), limit *Limit) (*Relay, error) {
	r := &Relay{dial: dial, limit: limit, flows: map[netip.AddrPort]*net.UDPConn{}}
	var socket io.Closer
	if protocol == "tcp" {
		l, err := net.ListenTCP(protocol, net.TCPAddrFromAddrPort(netip.AddrPortFrom(at, 0)))
		if err != nil {
			return nil, fmt.Errorf("its relay cannot start: %w", err)
		}
		socket, r.Port = l, l.Addr().(*net.TCPAddr).AddrPort().Port()
		defer r.running.Go(func() { r.accept(l) })
	} else {
		c, err := net.ListenUDP(protocol, net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, 0)))
		if err != nil {
			return nil, fmt.Errorf("its relay cannot start: %w", err)
		}
		socket, r.Port = c, c.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		defer r.running.Go(func() { r.receive(c) })
	}
	r.open, r.cancel = context.WithCancel(context.Background())
	r.closeWith(socket)
	return r, nil
}

// Close ends all flows.
func (r *Relay) Close() {
	r.cancel()
	r.running.Wait()
}

// TakeError returns an error if the Limit has cost a flow since the last call.
func (r *Relay) TakeError() error {
	if r.full.Swap(false) {
		return fmt.Errorf("the relays of this host have reached their limit of %d flows", cap(r.limit.slots))
	}
	return nil
}

// closeWith makes Close close c. The result closes it earlier.
func (r *Relay) closeWith(c io.Closer) (now func()) {
	stop := context.AfterFunc(r.open, func() { c.Close() })
	return func() { stop(); c.Close() }
}

func (r *Relay) admit() bool {
	select {
	case r.limit.slots <- struct{}{}:
		return true
	default:
		r.full.Store(true)
		return false
	}
}

func (r *Relay) accept(l *net.TCPListener) {
	for {
		client, err := l.AcceptTCP()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(retryAfter)
		case !r.admit():
			reset(client)
		default:
			r.running.Go(func() { r.connect(client); <-r.limit.slots })
		}
	}
}

func reset(c *net.TCPConn) {
	_ = c.SetLinger(0) // it may be closed
	c.Close()
}

// connect passes on the end of each direction, and a reset as a reset. TCP keepalives find a client that has vanished.
func (r *Relay) connect(client *net.TCPConn) {
	defer r.closeWith(client)()
	c, err := r.dial()
	if err != nil {
		reset(client)
		return
	}
	server := c.(*net.TCPConn)
	defer r.closeWith(server)()
	pass := func(to, from *net.TCPConn) {
		// The wrappers prevent splice(2), whose pipes take four more descriptors.
		_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 16<<10))
		if err == nil {
			err = to.CloseWrite()
		}
		if err != nil {
			reset(to)
			reset(from)
		}
	}
	var both sync.WaitGroup
	both.Go(func() { pass(server, client) })
	pass(client, server)
	both.Wait()
}

type datagram [1 << 16]byte

var datagrams = sync.Pool{New: func() any { return new(datagram) }}

func (r *Relay) receive(socket *net.UDPConn) {
	for buf := new(datagram); ; {
		n, client, err := socket.ReadFromUDPAddrPort(buf[:])
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(retryAfter)
		} else if server := r.flow(socket, client); server != nil {
			_ = server.SetReadDeadline(time.Now().Add(udpIdle)) // the flow may just have ended
			_, _ = server.Write(buf[:n])                        // UDP may lose it
		}
	}
}

// flow returns the socket for a client, or nil. At the Limit the client replaces a random other one, because most UDP flows are over
// after one answer.
func (r *Relay) flow(socket *net.UDPConn, client netip.AddrPort) *net.UDPConn {
	r.mu.Lock()
	defer r.mu.Unlock()
	if server := r.flows[client]; server != nil {
		return server
	}
	admitted := r.admit()
	for other, server := range r.flows {
		if admitted {
			break
		}
		delete(r.flows, other)
		server.Close()
		admitted = true
	}
	if !admitted {
		return nil
	}
	c, err := r.dial()
	if err != nil {
		<-r.limit.slots
		return nil
	}
	server := c.(*net.UDPConn)
	r.flows[client] = server
	r.running.Go(func() {
		defer r.closeWith(server)()
		answer(server, socket, client)
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.flows[client] == server { // otherwise another flow has its slot
			delete(r.flows, client)
			<-r.limit.slots
		}
	})
	return server
}

// answer passes a server's datagrams to its client until the flow ends. It holds no buffer while it waits.
func answer(server, socket *net.UDPConn, client netip.AddrPort) {
	raw, err := server.SyscallConn()
	for err == nil {
		err = raw.Read(func(fd uintptr) bool {
			buf := datagrams.Get().(*datagram)
			defer datagrams.Put(buf)
			n, err := unix.Read(int(fd), buf[:])
			if err == nil {
				_ = server.SetReadDeadline(time.Now().Add(udpIdle)) // the next read reports a closed socket
				_, _ = socket.WriteToUDPAddrPort(buf[:n], client)   // UDP may lose it
			}
			return err != unix.EAGAIN
		})
	}
}
