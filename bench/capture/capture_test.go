package capture

import (
	"bytes"
	"net"
	"testing"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// loopback returns a new network namespace with nothing but a loopback.
func loopback(t *testing.T) *link.Namespace {
	t.Helper()
	var ns *link.Namespace
	linktest.Return(t, func() {
		var err error
		linktest.New(t)
		ns, err = link.OpenNamespace("/proc/thread-self/ns/net")
		linktest.Must(t, err)
	})
	t.Cleanup(func() { ns.Close() })
	return ns
}

// send sends one UDP buffer to a closed loopback port, with the given GSO size unless that is 0.
func send(t *testing.T, ns *link.Namespace, payload []byte, size int) {
	t.Helper()
	if err := ns.Do(func() error {
		conn, err := net.DialUDP("udp4", nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9})
		if err != nil {
			return err
		}
		defer conn.Close()
		raw, err := conn.SyscallConn()
		if err == nil && size > 0 {
			err = raw.Control(func(fd uintptr) {
				if serr := unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, size); serr != nil {
					t.Error(serr)
				}
			})
		}
		if err != nil {
			return err
		}
		_, err = conn.Write(payload)
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// record is what the handler saw of one UDP packet.
type record struct {
	offload header.VirtioNet
	sent    bool
	payload []byte
}

// recorder starts a capture of the loopback that keeps UDP packets.
func recorder(t *testing.T, ns *link.Namespace, d Direction) (*Capture, *[]record) {
	t.Helper()
	var seen []record
	c, err := Open(ns, "lo", d, func(p *Packet) {
		if len(p.Data) > 42 && p.Data[23] == header.ProtoUDP {
			seen = append(seen, record{p.Offload, p.Sent, bytes.Clone(p.Data[42:])})
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return c, &seen
}

func TestWhatIsLeftToDo(t *testing.T) {
	ns := loopback(t)
	c, seen := recorder(t, ns, Received)
	plain, super := []byte("one datagram"), bytes.Repeat([]byte("segment."), 500)
	send(t, ns, plain, 0)
	send(t, ns, super, 800)
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	got := *seen
	if len(got) != 2 {
		t.Fatalf("captured %d UDP packets, want 2", len(got))
	}
	for i, want := range [][]byte{plain, super} {
		if !bytes.Equal(got[i].payload, want) || got[i].sent {
			t.Errorf("packet %d: sent %v, payload %.40q of %d bytes", i, got[i].sent, got[i].payload, len(got[i].payload))
		}
		// Loopback never completes checksums.
		if o := got[i].offload; o.Flags&header.VirtioFlagNeedsCsum == 0 || o.CsumStart != 34 || o.CsumOffset != 6 {
			t.Errorf("packet %d: offload %+v, want that the UDP checksum is left to do", i, o)
		}
	}
	if o := got[0].offload; o.GSOType != header.GSONone {
		t.Errorf("one datagram: offload %+v", o)
	}
	if o := got[1].offload; o.GSOType != header.GSOUDPL4 || o.GSOSize != 800 {
		t.Errorf("superframe: offload %+v, want segments of 800", o)
	}
	if s := c.Stats(); s.Packets < 2 || s.Missed != 0 {
		t.Errorf("%+v", s)
	}
}

func TestDirections(t *testing.T) {
	ns := loopback(t)
	c, seen := recorder(t, ns, Both)
	send(t, ns, []byte("there and back"), 0)
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	if got := *seen; len(got) != 2 || !got[0].sent || got[1].sent {
		t.Errorf("captured %+v, want the packet sent and received", got)
	}
	if err := c.Stop(); err != nil {
		t.Errorf("a second Stop: %v", err)
	}
}

// TestMissed blocks the handler until the queue overflows.
func TestMissed(t *testing.T) {
	ns := loopback(t)
	hold, handled := make(chan struct{}), 0
	c, err := Open(ns, "lo", Received, func(*Packet) { <-hold; handled++ })
	if err != nil {
		t.Fatal(err)
	}
	big := make([]byte, 60000)
	const n = 2 * queueBytes / 60000
	if err := ns.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		for range n {
			if err := unix.Sendto(fd, big, 0, &unix.SockaddrInet4{Port: 9, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	close(hold)
	if err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	s := c.Stats()
	if s.Missed == 0 || s.Packets < n || uint64(handled)+s.Missed != s.Packets {
		t.Errorf("%+v with %d handled, of at least %d sent", s, handled, n)
	}
}

func TestBacklogged(t *testing.T) {
	ns := loopback(t)
	hold := make(chan struct{})
	c, err := Open(ns, "lo", Received, func(*Packet) { <-hold })
	linktest.Must(t, err)
	backlogged := func() bool {
		got, err := c.Backlogged()
		linktest.Must(t, err)
		return got
	}
	send(t, ns, []byte("the handler holds this"), 0)
	send(t, ns, []byte("this waits"), 0)
	linktest.Await(t, "a packet in the queue", backlogged)
	close(hold)
	linktest.Await(t, "an empty queue", func() bool { return !backlogged() })
	linktest.Must(t, c.Stop())
	if backlogged() {
		t.Error("a stopped capture has a backlog")
	}
}

func TestNoDevice(t *testing.T) {
	if _, err := Open(loopback(t), "nonesuch0", Both, nil); err == nil {
		t.Error("a device that does not exist gave no error")
	}
}
