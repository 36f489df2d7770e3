package vtep

import (
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// stepped is a worker whose rounds the test runs. Its TAP has one queue, so all flows share a lane.
type stepped struct {
	*worker
	t   *testing.T
	v   *VTEP
	n   *network
	far *net.UDPConn // the VXLAN port of the peer
}

func newStepped(t *testing.T, disable ...string) *stepped {
	return newSteppedWith(t, blue(0, "IPv4"), disable...)
}

func newSteppedWith(t *testing.T, network Network, disable ...string) *stepped {
	p := newPair(t)
	s := &stepped{t: t, far: udpOn(t, p, 1)}
	raw, err := s.far.SyscallConn()
	linktest.Must(t, err, raw.Control(func(fd uintptr) {
		linktest.Must(t, unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32<<20))
	}))
	p.enter(t, 0)
	v, err := New(Config{
		Underlay: Underlay{Addresses: []netip.Addr{underlays["IPv4"][0]}}, Queues: 1, Log: slog.New(slog.DiscardHandler),
		Disable: append(disable, FeatureFastPath, FeatureFairQueues),
	})
	linktest.Must(t, err)
	t.Cleanup(func() { v.Close() })
	linktest.Must(t, v.AddNetwork(network))
	s.v, s.n = v, v.list.all()[0]
	s.worker, err = newWorker(&v.workers.env, 0)
	linktest.Must(t, err, s.serve(s.n))
	t.Cleanup(func() { s.set.Close() })
	mac := frametest.MAC(9)
	peer, _ := v.peers.ID(underlays["IPv4"][1])
	s.n.fwd.FDB.SetStatic(mac, peer)
	linktest.Must(t, netlink.NeighAdd(&netlink.Neigh{
		LinkIndex: linktest.Device(t, "blue0").Attrs().Index, State: netlink.NUD_PERMANENT, IP: overlay(1).AsSlice(), HardwareAddr: mac[:],
	}))
	return s
}

// flow returns a function that writes to a port of the peer. A long payload makes a GSO packet.
func (s *stepped) flow(port uint16, tos int) func(payload int) {
	c := linktest.UDP(s.t, netip.AddrPortFrom(overlay(0), port)) // fixed ports, so that two flows never have the same hash
	raw, err := c.SyscallConn()
	linktest.Must(s.t, err, raw.Control(func(fd uintptr) {
		linktest.Must(s.t, unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, 1000), unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_TOS, tos))
	}))
	return func(payload int) {
		_, err := c.WriteToUDPAddrPort(make([]byte, payload), netip.AddrPortFrom(overlay(1), port))
		linktest.Must(s.t, err)
	}
}

// step runs one round. It blocks while there is nothing to do.
func (s *stepped) step() {
	ready, _, err := s.wait()
	linktest.Must(s.t, err, s.round(ready))
}

// queueByFlow turns the trigger on for good, as interactive traffic beside a transfer would for a while.
func (s *stepped) queueByFlow() {
	at := s.env.now() + int64(time.Hour)
	s.trigger.Bulk(at)
	s.trigger.Delivered(at+int64(99*time.Millisecond), 0, 1, 1)
}

// arrivals returns the inner destination ports of the next n UDP frames at the peer.
func (s *stepped) arrivals(n int) (ports []uint16) {
	const ip = header.VXLANLen + header.EthernetLen
	linktest.Must(s.t, s.far.SetReadDeadline(time.Now().Add(linktest.Patience)))
	for b := make([]byte, 2000); len(ports) < n; {
		if _, err := s.far.Read(b); err != nil {
			s.t.Fatalf("%d of %d frames arrived: %v", len(ports), n, err)
		}
		if binary.BigEndian.Uint16(b[ip-2:]) == header.EtherTypeIPv4 && b[ip+9] == header.ProtoUDP {
			ports = append(ports, binary.BigEndian.Uint16(b[ip+header.IPv4MinLen+2:]))
		}
	}
	return ports
}

// A request overtakes the transfer that waits before it in the same lane, and leaving the network loses neither.
func TestRequestOvertakesTransfer(t *testing.T) {
	const packets, segments = 20, 50
	for _, queueing := range []bool{false, true} {
		s := newStepped(t)
		transfer, request := s.flow(1001, 0), s.flow(1002, 0)
		for range packets {
			transfer(segments * 1000)
		}
		if request(100); queueing {
			s.queueByFlow()
		}
		for range 5 {
			s.step()
		}
		if s.queue.Empty() == queueing {
			t.Fatalf("queueing is %v, but an empty queue is %v too", queueing, queueing)
		}
		linktest.Must(t, s.leave(s.n))
		for i, port := range s.arrivals(packets*segments + 1) {
			if port == 1002 && queueing != (i < packets*segments/2) {
				t.Errorf("queueing is %v: the request came after %d of %d frames", queueing, i, packets*segments)
			}
		}
		conserved(t, "blue", s.v.Networks()[0].Counters)
	}
}

// A flow that keeps a standing queue gets marks or drops, whether the worker queues by flow or not.
func TestStandingQueueIsSignaled(t *testing.T) {
	for name, c := range map[string]struct {
		queueing bool
		ecn      int
	}{"in the kernel": {false, 0}, "in the worker": {true, 0}, "with ECN": {true, int(header.ECNECT0)}} {
		t.Run(name, func(t *testing.T) {
			s := newStepped(t)
			transfer, counters := s.flow(1001, c.ecn), s.n.fwd.Counters
			if c.queueing {
				s.queueByFlow()
			}
			var drops, marks uint64
			for written, end := uint64(0), time.Now().Add(linktest.Patience); drops+marks == 0 && time.Now().Before(end); s.step() {
				for ; written < counters.Totals().TAPIn.Frames.Load()+200*50; written += 50 {
					transfer(50 * 1000)
				}
				drops, _ = counters.Drops.Get(forward.QueueDelay)
				marks = counters.ECNMarked.Load()
				time.Sleep(200 * time.Microsecond) // a slow worker, so that the delay exceeds the target on any machine
			}
			if (drops > 0) != (c.ecn == 0) || (marks > 0) != (c.ecn != 0) {
				t.Errorf("%d drops and %d marks", drops, marks)
			}
			conserved(t, "blue", s.v.Networks()[0].Counters)
		})
	}
}

// A sender of large bursts, such as a video stream, fills every batch. It has no standing queue if the worker waits in between.
func TestBurstsAreNotSignaled(t *testing.T) {
	s := newStepped(t)
	video := s.flow(1001, 0)
	defer s.end()
	for burst, end := 0, time.Now().Add(time.Second); burst < 60 || time.Now().Before(end); burst++ {
		// The wait ends with the wake-up, and the burst is there when the round begins.
		time.AfterFunc(5*time.Millisecond, s.remind)
		for woken := false; !woken; {
			var ready []int
			var err error
			if ready, woken, err = s.wait(); woken {
				video(60 * 1000)
				video(60 * 1000)
				ready = []int{s.n.tap.Load().Queues[0].FD()}
			}
			linktest.Must(t, err, s.round(ready))
		}
	}
	if drops, _ := s.n.fwd.Counters.Drops.Get(forward.QueueDelay); drops > 0 {
		t.Errorf("%d drops", drops)
	}
}

// A worker that stops forwards what it has taken from the kernel.
func TestStopEmptiesTheQueue(t *testing.T) {
	s := newStepped(t, FeaturePrecedence, FeatureBulkThrottle)
	transfer := s.flow(1001, 0)
	for range 4 {
		transfer(50 * 1000)
	}
	s.queueByFlow()
	if s.step(); s.queue.Empty() {
		t.Fatal("nothing is queued")
	}
	s.halt()
	linktest.Must(t, s.run())
	s.arrivals(4 * 50)
}

// Requests beside a real transfer on an encrypted network turn queueing on, which must neither lose nor damage anything.
func TestRequestsBesideEncryptedTransfer(t *testing.T) {
	p := newPair(t)
	hosts := p.startSealed(t, "IPv4")
	flush, s := p.bulkFlow(t), p.talk(t)
	for range 10 {
		flush()
		for i := range 40 {
			if s.say(t, i%2); !s.hear(t, 1-i%2, linktest.Patience) && hosts[0].dropped(forward.QueueDelay)+hosts[1].dropped(forward.QueueDelay) == 0 {
				t.Fatal("a request was lost without a reason")
			}
		}
	}
	for i, h := range hosts {
		if n := h.dropped(forward.SealForged) + h.dropped(forward.SealReplayed) + h.dropped(forward.BadChecksum); n > 0 {
			t.Errorf("host %d dropped %d damaged frames", i, n)
		}
	}
}
