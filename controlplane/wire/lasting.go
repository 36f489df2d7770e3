package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"golang.org/x/sys/unix"
)

// TuneLasting prepares a connection that multiplexes streams and has pings of its own. It turns off TCP's keepalives, and limits the unsent
// bytes in the kernel, behind which a short message would wait. It does nothing on a simulated network.
func TuneLasting(c *tls.Conn, maxUnsent int) error {
	raw := c.NetConn()
	if accepted, ok := raw.(*conn); ok {
		raw = accepted.Conn
	}
	tcp, ok := raw.(*net.TCPConn)
	if !ok {
		return nil
	}
	socket, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var limitErr error
	controlErr := socket.Control(func(fd uintptr) {
		limitErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent)
		// Doubled timeouts would stall a line with a deep queue for a minute. A kernel without the option is only slower.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
	})
	if err := errors.Join(controlErr, limitErr, tcp.SetKeepAlive(false)); err != nil {
		return fmt.Errorf("set the options of the TCP socket: %w", err)
	}
	return nil
}
