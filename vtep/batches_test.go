package vtep

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// padsMessages makes two messages of different lengths wait at the TAP of host 0. It reports whether the shorter one has left
// with padding.
func (p *pair) padsMessages(t *testing.T, sender *host) bool {
	t.Helper()
	p.enter(t, 1)
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(overlay(1), 0)))
	linktest.Must(t, err)
	defer l.Close()
	p.enter(t, 0)
	from, err := net.DialTimeout("tcp", l.Addr().String(), linktest.Patience)
	linktest.Must(t, err)
	defer from.Close()
	to, err := l.Accept()
	linktest.Must(t, err)
	defer to.Close()

	all := int(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL)))
	wire, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, all)
	linktest.Must(t, err)
	defer unix.Close(wire)
	linktest.Must(t, unix.Bind(wire, &unix.SockaddrLinklayer{Protocol: uint16(all), Ifindex: linktest.Device(t, "eth0").Attrs().Index}))

	short, long := []byte(marker), bytes.Repeat([]byte{'x'}, len(marker)+20)
	sender.whileStopped(func() {
		for _, message := range [][]byte{short, long} {
			_, err := from.Write(message)
			linktest.Must(t, err)
		}
	})
	got := make([]byte, len(short)+len(long))
	linktest.Must(t, to.SetDeadline(time.Now().Add(linktest.Patience)))
	_, err = io.ReadFull(to, got)
	if err != nil || !bytes.Equal(got, slices.Concat(short, long)) {
		t.Fatalf("received %q: %v", got, err)
	}
	padded := slices.Concat(short, make([]byte, len(long)-len(short)))
	for buf := make([]byte, 1<<16); ; {
		n, err := unix.Read(wire, buf)
		if err != nil {
			return false
		}
		if bytes.Contains(buf[:n], padded) {
			return true
		}
	}
}

// A host without the fast path batches small frames only while its peer has none either.
func TestBatchesFollowThePeer(t *testing.T) {
	p := newPair(t)
	p.enter(t, 0)
	linktest.Setting(t, "net/ipv4/tcp_autocorking", "0")
	sender := p.startAt(t, 0, Config{Networks: []Network{blue(0, "IPv4")}, Disable: []string{FeatureFastPath}})
	for _, peer := range []struct {
		disable  []string
		batching int
	}{
		{[]string{FeatureFastPath}, 1},
		{nil, 0},
		{[]string{FeatureFastPath}, 1},
		{[]string{FeatureFastPath, FeaturePathProbes}, 0}, // silent, like a kernel device
	} {
		h := p.startAt(t, 1, Config{Networks: []Network{blue(1, "IPv4")}, Disable: peer.disable})
		linktest.Await(t, "the peer's word on batches", func() bool {
			padded := p.padsMessages(t, sender) // also keeps the path busy, which is then probed often
			return sender.tell("count batching").Number == peer.batching && padded == (peer.batching == 1)
		})
		h.tell("stop")
		h.tell("close")
	}
}
