package load

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// trialLoad has frames of 64 bytes, at a rate in datagrams a second.
func trialLoad(rate float64) *overlaydv1.BenchLoad {
	const size = 18
	return &overlaydv1.BenchLoad{
		Kind: overlaydv1.BenchLoad_KIND_PACKET_RATE, Size: size, Flows: 4, Rate: rate * size * 8, Duration: durationpb.New(100 * time.Millisecond),
	}
}

func TestTrial(t *testing.T) {
	ns, at := loopbackServer(t)
	res, err := Client{From: ns, To: at, Token: 1}.Run(t.Context(), trialLoad(20_000))
	got := res.GetTrial()
	if err != nil || got.GetSent() == 0 || got.Received != got.Sent || float64(got.Sent)/got.SendSeconds > 20_001 {
		t.Errorf("want at most 20,000 datagrams a second, and no loss: %v, %v", res, err)
	}
	res, err = Client{From: ns, To: at, Token: 1}.Run(t.Context(), trialLoad(0))
	got = res.GetTrial()
	if err != nil || got.GetSent() == 0 || got.Received == 0 {
		t.Errorf("without a limit: %v, %v", res, err)
	}
	if _, err := (Client{From: ns, To: at, Token: 2}).Run(t.Context(), trialLoad(1000)); err == nil {
		t.Error("the server took a wrong token")
	}
	for _, spoil := range []func(*overlaydv1.BenchLoad){
		func(l *overlaydv1.BenchLoad) { l.Size = trialHeaderLen - 1 },
		func(l *overlaydv1.BenchLoad) { l.Size = maxUDP + 1 },
		func(l *overlaydv1.BenchLoad) { l.Flows = 0 },
	} {
		l := trialLoad(1000)
		if spoil(l); Check(l) == nil {
			t.Errorf("%v passes", l)
		}
	}
}

// fakeServer confirms one connection on a port of its own, and then calls serve.
func fakeServer(t *testing.T, serve func(control net.Conn, datagrams *net.UDPConn)) Client {
	ns, at := loopbackServer(t)
	at = netip.AddrPortFrom(at.Addr(), at.Port()+1)
	var ln net.Listener
	var datagrams *net.UDPConn
	err := ns.Do(func() (err error) {
		ln, err = net.Listen("tcp", at.String())
		if err == nil {
			datagrams, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	t.Cleanup(func() { ln.Close(); datagrams.Close(); <-done })
	go func() {
		defer close(done)
		control, err := ln.Accept()
		if err != nil {
			return
		}
		defer control.Close()
		_, _ = io.ReadFull(control, make([]byte, binary.Size(hello{})))
		_, _ = control.Write([]byte{1})
		serve(control, datagrams)
	}()
	return Client{From: ns, To: at}
}

// The Servers of 0.3.0 to 0.5.0 close the connection after they have confirmed an unknown kind.
func TestTrialWithOldServer(t *testing.T) {
	c := fakeServer(t, func(net.Conn, *net.UDPConn) {})
	if res, err := c.Run(t.Context(), trialLoad(1000)); err != nil || res.Trial != nil {
		t.Errorf("want no trial and no error: %v, %v", res, err)
	}
}

// TestTrialFlows looks at the datagrams themselves. Its server claims more than was sent.
func TestTrialFlows(t *testing.T) {
	const rate, flows = 100, 4
	ports := make(chan uint16, 100)
	c := fakeServer(t, func(control net.Conn, datagrams *net.UDPConn) {
		defer close(ports)
		var sent uint64
		_, _ = control.Write([]byte{1})
		_ = binary.Read(control, binary.BigEndian, &sent)
		_ = binary.Write(control, binary.BigEndian, arrived{Received: 1e6, Overflow: 1e6})
		_ = datagrams.SetDeadline(time.Now().Add(time.Minute))
		for range sent {
			if n, from, _ := datagrams.ReadFromUDPAddrPort(make([]byte, 100)); n == 18 {
				ports <- from.Port()
			}
		}
	})
	res, err := c.Run(t.Context(), trialLoad(rate))
	if err != nil || res.Trial.Received != res.Trial.Sent || res.Trial.Overflow != 0 {
		t.Fatalf("%v, %v", res, err)
	}
	count, distinct := uint64(0), map[uint16]struct{}{}
	for port := range ports {
		count, distinct[port] = count+1, struct{}{}
	}
	if count != res.Trial.Sent || len(distinct) != int(min(count, flows)) {
		t.Errorf("%d datagrams from %d ports for %v", count, len(distinct), res)
	}
}

// TestTrialOverflow has a receiver whose socket holds less than a burst.
func TestTrialOverflow(t *testing.T) {
	ns, at := loopbackServer(t)
	at = netip.AddrPortFrom(at.Addr(), at.Port()+1)
	s, err := Listen(ns, at, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := unix.SetsockoptInt(s.udp, unix.SOL_SOCKET, unix.SO_RCVBUF, 0); err != nil {
		t.Fatal(err)
	}
	res, err := Client{From: ns, To: at, Token: 1}.Run(t.Context(), trialLoad(0))
	if got := res.GetTrial(); err != nil || got.GetOverflow() == 0 || got.Received == 0 {
		t.Errorf("want loss at the receiver: %v, %v", res, err)
	}
}

func TestTrialTally(t *testing.T) {
	const token, size = 7, 18
	type datagram struct{ token, seq, size uint64 }
	b, tally, start := newBatch(trialHeaderLen), trialTally{token: token, size: size}, time.Now()
	read := func(ms time.Duration, all ...datagram) {
		for i, d := range all {
			binary.BigEndian.PutUint64(b.bufs[i][udpTokenOff:], d.token)
			binary.BigEndian.PutUint64(b.bufs[i][udpSeqOff:], d.seq)
			b.msgs[i].len = uint32(d.size)
		}
		tally.add(b, len(all), start.Add(ms*time.Millisecond), start.Add(ms*time.Millisecond))
	}
	read(0, datagram{token + 1, 0, size}, datagram{token, 0, size + 1}, datagram{token, maxGap, size})
	read(10, datagram{token, 1, size}, datagram{token, 1, size})
	read(30)
	read(90, datagram{token, 0, size}) // the receiver was descheduled
	read(95)
	read(99, datagram{token, 0, size})
	if tally.received != 2 || tally.arrivalTime() != 20*time.Millisecond {
		t.Errorf("%d datagrams in %v, want 2 in 20ms", tally.received, tally.arrivalTime())
	}
}
