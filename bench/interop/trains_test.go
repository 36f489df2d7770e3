package interop

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/load"
	lab "github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/fastpath"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestTrainsOnRequest sends floods of datagrams to a program that takes many in one call, from a large buffer, and to one that
// reads them one by one. Only those to the first go by way of the workers, which make trains of them.
func TestTrainsOnRequest(t *testing.T) {
	t.Run("hosts", func(t *testing.T) {
		l := up(t, scenario(lab.IPv4, lab.Overlayd, lab.Overlayd))
		h1, h2 := l.Host("h1"), l.Host("h2")
		trainsOnRequest(t, h1, h2, h2.Overlay(network), h1.Socket(), h2.Socket())
	})
	t.Run("containers", func(t *testing.T) {
		all, _ := members(t, lab.IPv4, 2, nil)
		join(t, all, 1)
		all[0].ctl("network", "create", network, "--subnet", "10.42.0.0/24")
		containers := attach(t, all)
		meet(t, containers)
		trainsOnRequest(t, containers[0], containers[1], containers[1].ip, all[0].socket, all[1].socket)
	})
}

// trainsOnRequest takes the API sockets of the sender's daemon and of the receiver's.
func trainsOnRequest(t *testing.T, from, to load.Namespace, address netip.Addr, sender, receiver string) {
	takeOver(t, func() { pingOnce(t, from, address) }, sender, receiver)
	flood := func(plain bool) (slow, all uint64) {
		return bySlowPath(t, sender, func() {
			r, err := load.UDP(within(t), load.UDPConfig{
				From: from, To: to, Address: address, Size: 64, Duration: 300 * time.Millisecond, Plain: plain,
			})
			if err != nil || r.Received == 0 || r.Corrupt+r.Duplicate > 0 {
				t.Errorf("a flood, read one by one: %v: %+v, %v", plain, r, err)
			}
		})
	}
	settled(t, "trains for a program that takes them", func() (bool, string) {
		slow, all := flood(false)
		return slow > all/4, fmt.Sprintf("%d of %d datagrams went by way of the workers", slow, all)
	})
	if slow, all := flood(true); slow > all/10 {
		t.Errorf("%d of %d datagrams to a program that reads one by one went by way of the workers", slow, all)
	}
	trainsEnd(t, from, to, address, sender)
}

// trainsEnd lets a program that gets trains stop reading. Its flow has to return to the fast path before the invitation expires.
func trainsEnd(t *testing.T, from, to load.Namespace, address netip.Addr, sender string) {
	var in, out *net.UDPConn
	on(t, to, func() (err error) {
		in, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(address, 0)))
		return err
	})
	defer in.Close()
	on(t, from, func() (err error) {
		out, err = net.DialUDP("udp", nil, in.LocalAddr().(*net.UDPAddr))
		return err
	})
	defer out.Close()
	raw, err := in.SyscallConn()
	linktest.Must(t, err)
	linktest.Must(t, raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20)
	}), err)
	datagram := make([]byte, 64)
	burst := func() {
		for range 2000 {
			_, err := out.Write(datagram)
			linktest.Must(t, err)
		}
	}
	drain := func(fd uintptr) {
		for err := error(nil); err == nil; {
			_, err = unix.Read(int(fd), datagram)
		}
	}
	began := time.Now() // the invitation is younger
	eventually(t, "trains for a large buffer", func() (bool, string) {
		slow, all := bySlowPath(t, sender, burst)
		linktest.Must(t, raw.Control(drain))
		return slow > all/2, fmt.Sprintf("%d of %d datagrams went by way of the workers", slow, all)
	})
	eventually(t, "the end of the trains", func() (bool, string) {
		slow, all := bySlowPath(t, sender, burst)
		return all > 0 && slow < all/100, fmt.Sprintf("%d of %d datagrams went by way of the workers", slow, all)
	})
	if time.Since(began) >= fastpath.TrainsLast {
		t.Error("a program that does not read got trains until the invitation expired")
	}
}

// bySlowPath returns how many of the frames that traffic makes the workers of a daemon have sent, and how many it sent in all.
func bySlowPath(t *testing.T, socket string, traffic func()) (slow, all uint64) {
	count := func() (all, fast uint64) {
		n := networksOf(t, socket)[0]
		return n.GetCounters().GetUnderlayOut().GetFrames(), n.GetFastPathOut().GetFrames()
	}
	allBefore, fastBefore := count()
	traffic()
	all, fast := count()
	return all - allBefore - (fast - fastBefore), all - allBefore
}
