package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// The ports that connections of a rush come from. All namespaces use the same one at the same time, as they do by chance when there are
// many connections: whoever translates their addresses has to find another one for all but the first.
const (
	rushFirstPort = 10_000
	rushPorts     = 20_000 // below those that the kernel chooses by itself
)

// A lost SYN is sent again after a second, and once more two seconds later (RFC 6298, sections 2 and 5). Kernels since 6.5 take a second
// each time at first.
const (
	oneLost = time.Second
	twoLost = 3 * time.Second
)

// RushConfig says who opens connections, and where to.
type RushConfig struct {
	From     []Namespace
	To       Namespace
	Address  netip.Addr    // of To, as those in From reach it
	Count    int           // connections of all together; 0 = 10,000
	Patience time.Duration // how long one may take; 0 = 10 s
}

// RushResult is what became of the connections.
type RushResult struct {
	Opened  int
	Failed  int
	Took1s  int // of those opened: took from 1 to 3 s, as when a SYN is lost
	Took3s  int // took longer
	Resent  int // of those opened: a SYN was sent again, whatever the time
	Elapsed time.Duration
}

// Rate is connections a second.
func (r RushResult) Rate() float64 { return perSecond(float64(r.Opened), r.Elapsed) }

// Rush opens TCP connections from several namespaces to one address and port as fast as they go. Each namespace opens one after the other, and
// the server resets it at once.
func Rush(ctx context.Context, c RushConfig) (RushResult, error) {
	c.Count, c.Patience = cmp.Or(c.Count, 10_000), cmp.Or(c.Patience, 10*time.Second)
	fail := func(err error) (RushResult, error) {
		return RushResult{}, fmt.Errorf("a rush of connections to %v: %w", c.Address, err)
	}
	if len(c.From) == 0 {
		return fail(errors.New("there is nobody to open any"))
	}
	ln, at, err := openListener(c.To, c.Address, len(c.From))
	if err != nil {
		return fail(err)
	}
	defer unix.Close(ln)
	serving, stop := context.WithCancel(ctx)
	var server, clients sync.WaitGroup
	var refused error
	server.Go(func() { refused = refuse(serving, ln) })
	results, errs := make([]RushResult, len(c.From)), make([]error, len(c.From))
	var begun atomic.Int64
	start := time.Now()
	for i, ns := range c.From {
		share := (c.Count + i) / len(c.From) // which add up to the count
		clients.Go(func() {
			errs[i] = ns.Do(func() error { return c.open(ctx, at, share, &begun, &results[i]) })
		})
	}
	clients.Wait()
	elapsed := time.Since(start)
	stop()
	server.Wait()
	if err := errors.Join(append(errs, refused)...); err != nil {
		return fail(err)
	}
	sum := RushResult{Elapsed: elapsed}
	for _, r := range results {
		sum.Opened += r.Opened
		sum.Failed += r.Failed
		sum.Took1s += r.Took1s
		sum.Took3s += r.Took3s
		sum.Resent += r.Resent
	}
	return sum, nil
}

// refuse resets whatever connects.
func refuse(ctx context.Context, ln int) error {
	for ctx.Err() == nil {
		fd, _, err := unix.Accept4(ln, unix.SOCK_CLOEXEC)
		switch {
		case err == nil:
			reset(fd)
		case !again(err) && !errors.Is(err, unix.ECONNABORTED):
			return fmt.Errorf("accept: %w", err)
		}
	}
	return nil
}

// open opens connections from the namespace of the calling thread. begun counts those of all namespaces.
func (c *RushConfig) open(ctx context.Context, at netip.AddrPort, count int, begun *atomic.Int64, r *RushResult) error {
	anywhere := netip.IPv6Unspecified()
	if at.Addr().Is4() {
		anywhere = netip.IPv4Unspecified()
	}
	for taken := 0; count > 0; {
		port := rushFirstPort + uint16(begun.Add(1)/int64(len(c.From))%rushPorts)
		fd, err := openSocket(here{}, at.Addr(), unix.SOCK_STREAM, 0, func(fd int) error {
			return errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, sockaddr(netip.AddrPortFrom(anywhere, port))))
		})
		if errors.Is(err, unix.EADDRINUSE) && taken < rushPorts {
			taken++ // somebody else's
			continue
		}
		if err != nil {
			return err
		}
		count--
		err = c.one(ctx, fd, at, r)
		reset(fd)
		if err != nil {
			return err
		}
	}
	return nil
}

// one connects and waits until the server is done with it. Its error is one that ends everything.
func (c *RushConfig) one(ctx context.Context, fd int, at netip.AddrPort, r *RushResult) error {
	start := time.Now()
	err := connect(ctx, fd, at, c.Patience)
	took := time.Since(start)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	// The server may have reset the connection before the kernel says that it is open. One that it refuses gives ECONNREFUSED.
	if err != nil && !errors.Is(err, unix.ECONNRESET) {
		r.Failed++
		return nil
	}
	r.Opened++
	switch {
	case took >= twoLost:
		r.Took3s++
	case took >= oneLost:
		r.Took1s++
	}
	if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil && info.Total_retrans > 0 {
		r.Resent++
	}
	// What the server has not taken yet would pile up in its queue, and there SYNs are lost as well.
	for deadline, b := start.Add(took+c.Patience), make([]byte, 1); ctx.Err() == nil && time.Now().Before(deadline); {
		if _, err := unix.Read(fd, b); !again(err) {
			return nil
		}
	}
	return ctx.Err()
}
