//go:build linux

package link

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestReceiveBuffer compares the sock_diag result with the socket's own view.
func TestReceiveBuffer(t *testing.T) {
	for _, at := range []string{"127.0.0.1:0", "[::1]:0"} {
		for _, size := range []int{20_000, 100_000} {
			c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(at)))
			linktest.Must(t, err)
			linktest.Must(t, c.SetReadBuffer(size))
			raw, err := c.SyscallConn()
			linktest.Must(t, err)
			var want int
			linktest.Must(t, raw.Control(func(fd uintptr) { want, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF) }), err)
			to := c.LocalAddr().(*net.UDPAddr).AddrPort()
			from := netip.AddrPortFrom(to.Addr(), 9)
			if got, err := ReceiveBuffer(from, to); err != nil || got != (Buffer{Size: want}) || want < size {
				t.Errorf("%v: %+v, %v, want %d", to, got, err, want)
			}
			_, err = c.WriteToUDPAddrPort(make([]byte, 5000), to)
			linktest.Must(t, err)
			linktest.Await(t, "the datagram to count", func() bool {
				got, err := ReceiveBuffer(from, to)
				return err == nil && got.Queued >= 5000 && got.Queued < want
			})
			linktest.Must(t, c.Close())
			if got, err := ReceiveBuffer(from, to); err != nil || got != (Buffer{}) {
				t.Errorf("%v, which is closed: %+v, %v", to, got, err)
			}
		}
	}
}
