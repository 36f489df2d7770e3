package wire

import (
	"crypto/tls"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

func TestTuneLasting(t *testing.T) {
	const maxUnsent = 12345
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for name, wrap := range map[string]func(net.Conn) net.Conn{
		"dialed":   func(c net.Conn) net.Conn { return c },
		"accepted": func(c net.Conn) net.Conn { return &conn{Conn: c} },
	} {
		t.Run(name, func(t *testing.T) {
			tcp, err := net.Dial("tcp", ln.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer tcp.Close()
			if err := TuneLasting(tls.Client(wrap(tcp), anonymous()), maxUnsent); err != nil {
				t.Fatal(err)
			}
			socket, err := tcp.(*net.TCPConn).File()
			if err != nil {
				t.Fatal(err)
			}
			defer socket.Close()
			if got, err := unix.GetsockoptInt(int(socket.Fd()), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT); got != maxUnsent {
				t.Errorf("TCP_NOTSENT_LOWAT is %d: %v", got, err)
			}
			if got, err := unix.GetsockoptInt(int(socket.Fd()), unix.SOL_SOCKET, unix.SO_KEEPALIVE); got != 0 {
				t.Errorf("SO_KEEPALIVE is %d: %v", got, err)
			}
		})
	}
}
