//go:build linux

package linktest

import (
	"io"
	"net"
	"net/netip"
	"testing"
	"time"
)

// answerTime is how long Ask waits for a connection, and for an answer.
const answerTime = time.Second

// Serve listens on a TCP and UDP port on all addresses of the current namespace until the test ends. It replies with
// the client's address.
func Serve(t testing.TB, port uint16) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: int(port)})
	Must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, plain(c.RemoteAddr())) // the client detects a failed write
			c.Close()
		}
	}()
	u := UDP(t, netip.AddrPortFrom(netip.IPv6Unspecified(), port))
	go func() {
		for b := make([]byte, 16); ; {
			_, from, err := u.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = u.WriteTo([]byte(plain(from)), from)
		}
	}()
}

func plain(a net.Addr) string { return netip.MustParseAddrPort(a.String()).Addr().Unmap().String() }

// Ask queries a Serve server over "tcp" or "udp" from the current namespace. It returns the reply, or "" after a
// timeout of one second.
func Ask(t testing.TB, protocol string, to netip.AddrPort) string {
	t.Helper()
	c, err := net.DialTimeout(protocol, to.String(), answerTime)
	if err != nil {
		return ""
	}
	defer c.Close()
	Must(t, c.SetDeadline(time.Now().Add(answerTime)))
	if protocol == "udp" {
		_, err = c.Write([]byte("?"))
		Must(t, err)
	}
	b := make([]byte, 64)
	n, _ := c.Read(b) // no answer is ""
	return string(b[:n])
}
