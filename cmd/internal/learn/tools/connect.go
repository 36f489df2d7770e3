package tools

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

const (
	// Each connection may cost entries in a conntrack table, whose memory all users of the machine share.
	maxConnections = 1000
	spacing        = time.Millisecond       // between connections, so that no queue overflows and loses a SYN
	slow           = 500 * time.Millisecond // well below the second that a lost SYN costs
	keepAlive      = 5 * time.Second        // well below the 30 s for which conntrack remembers a UDP flow
	retryPause     = time.Second
)

// client opens a number of connections to one server.
type client struct {
	count     int
	firstPort uint16 // 0 = the kernel chooses
	timeout   time.Duration
	hold      bool
	server    *net.TCPAddr
}

// attempt is the outcome of one handshake.
type attempt struct {
	conn     *net.TCPConn
	err      error
	took     time.Duration
	repeated int // SYNs after the first
}

// Connect returns the command connect.
func Connect() *cobra.Command {
	var c client
	cmd := &cobra.Command{
		Use:   "connect HOST:PORT",
		Short: "open many TCP connections, and count slow ones and repeated SYNs",
		Long: "connect opens TCP connections, a millisecond apart, and keeps them until each has opened or failed. " +
			"It then prints how many\n" +
			"opened, how many of those took over half a second, and how many SYNs they repeated. The exit code is 1 if one failed.",
		Example: "  connect -n 200 h2:80\n  connect -n 50 --hold h2:80 &",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err := c.validate(); err != nil {
				return err
			}
			c.server, err = net.ResolveTCPAddr("tcp", args[0])
			if err != nil {
				return fmt.Errorf("%w: give a host and a port, such as h2:80", err)
			}
			return c.run(cmd.Context(), cmd.OutOrStdout())
		},
	}
	cmd.Flags().IntVarP(&c.count, "count", "n", 1, fmt.Sprintf("`number` of connections, up to %d", maxConnections))
	cmd.Flags().Uint16Var(&c.firstPort, "source-port", 0,
		"source `port` of the first connection; the others count up (default: the kernel chooses)")
	cmd.Flags().DurationVar(&c.timeout, "timeout", 3*time.Second, "time limit for opening a connection")
	cmd.Flags().BoolVar(&c.hold, "hold", false, "keep the connections alive until interrupted, and replace those that fail")
	return cmd
}

func (c *client) validate() error {
	switch {
	case c.count < 1 || c.count > maxConnections:
		return fmt.Errorf("--count %d: give a number from 1 to %d", c.count, maxConnections)
	case int(c.firstPort)+c.count-1 > math.MaxUint16:
		return fmt.Errorf("--source-port %d: %d connections would need ports above %d; give a lower one",
			c.firstPort, c.count, math.MaxUint16)
	case c.timeout <= 0:
		return fmt.Errorf("--timeout %v: give a positive time, such as 3s", c.timeout)
	}
	return nil
}

func (c *client) run(ctx context.Context, out io.Writer) error {
	attempts := make([]attempt, c.count)
	var group sync.WaitGroup
	for i := range attempts {
		group.Go(func() { attempts[i] = c.open(ctx, i) })
		time.Sleep(spacing)
	}
	group.Wait()
	err := summarize(out, attempts)
	for i, a := range attempts {
		switch {
		case c.hold:
			group.Go(func() { c.keep(ctx, i, a.conn) })
		case a.conn != nil:
			a.conn.Close()
		}
	}
	group.Wait()
	return cmp.Or(ctx.Err(), err)
}

// open opens connection number i.
func (c *client) open(ctx context.Context, i int) attempt {
	dialer := net.Dialer{Timeout: c.timeout, KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: keepAlive, Interval: keepAlive}}
	if c.firstPort != 0 {
		dialer.LocalAddr = &net.TCPAddr{Port: int(c.firstPort) + i}
	}
	start := time.Now()
	conn, err := dialer.DialContext(ctx, "tcp", c.server.String())
	if err != nil {
		return attempt{err: err}
	}
	a := attempt{conn: conn.(*net.TCPConn), took: time.Since(start)}
	a.repeated, err = retransmissions(a.conn)
	// Close then sends a reset, which leaves no TIME_WAIT: the next run can use the same ports.
	a.err = cmp.Or(err, a.conn.SetLinger(0))
	return a
}

// keep holds connection number i open until the context ends. conn may be nil.
func (c *client) keep(ctx context.Context, i int, conn *net.TCPConn) {
	for ; ; conn = c.open(ctx, i).conn {
		if conn != nil {
			stop := context.AfterFunc(ctx, func() { conn.Close() })
			_, _ = io.Copy(io.Discard, conn) // returns when the connection ends, for any reason
			stop()
			conn.Close()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryPause):
		}
	}
}

// retransmissions counts the segments that a connection has sent again. Before it carries data, those are SYNs.
func retransmissions(conn *net.TCPConn) (int, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	var info *unix.TCPInfo
	errControl := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
	if err := cmp.Or(errControl, err); err != nil {
		return 0, fmt.Errorf("read TCP_INFO: %w", err)
	}
	return int(info.Total_retrans), nil
}

// summarize prints one line, which the checks of lessons read. The error has the reason of the first failure.
func summarize(out io.Writer, attempts []attempt) error {
	var opened, slowOnes, repeated int
	var longest time.Duration
	var failure error
	for _, a := range attempts {
		if a.err != nil {
			failure = cmp.Or(failure, a.err)
			continue
		}
		opened, repeated, longest = opened+1, repeated+a.repeated, max(longest, a.took)
		if a.took > slow {
			slowOnes++
		}
	}
	line := fmt.Sprintf("%d of %d opened", opened, len(attempts))
	if opened > 0 {
		line += fmt.Sprintf(", slow: %d, longest: %.3f s, repeated SYNs: %d", slowOnes, longest.Seconds(), repeated)
	}
	fmt.Fprintln(out, line)
	if failure == nil {
		return nil
	}
	if errno, ok := errors.AsType[syscall.Errno](failure); ok {
		failure = errno
	} else if e, ok := errors.AsType[net.Error](failure); ok && e.Timeout() {
		failure = errors.New("no answer in time")
	}
	return fmt.Errorf("%d failed: %w", len(attempts)-opened, failure)
}
