//go:build e2e

package edge

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/bench/internal/rig"
	"github.com/overlayd/overlayd/internal/loop"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

const (
	echoPort  = 7000
	echoEvery = 500 * time.Millisecond
	echoBytes = 200
	// answersNeeded is how many requests of a pair must be answered. A full queue loses some.
	answersNeeded = 3
)

// pair names two sites by their indices.
type pair struct{ from, to int }

func (p pair) String() string { return hostName(p.from) + ">" + hostName(p.to) }

// traffic is a UDP echo between all containers. A datagram has a byte that marks an answer, and then the number of its round.
type traffic struct {
	pairs []pair

	mu       sync.Mutex
	silent   bool
	round    uint32
	answered map[pair]int // in this round
}

func (c *cluster) startTraffic() *traffic {
	tr := &traffic{answered: map[pair]int{}}
	var sockets []*net.UDPConn
	for i, s := range c.sites {
		var socket *net.UDPConn
		linktest.Must(c.t, rig.InNetns(s.Path("/run/netns/c"), func() (err error) {
			socket, err = net.ListenUDP("udp4", &net.UDPAddr{Port: echoPort})
			return err
		}))
		c.t.Cleanup(func() { socket.Close() })
		sockets = append(sockets, socket)
		go tr.receive(i, socket)
		for j := range i {
			tr.pairs = append(tr.pairs, pair{i, j}, pair{j, i})
		}
	}
	go tr.send(c.t.Context(), sockets)
	return tr
}

func (tr *traffic) send(ctx context.Context, sockets []*net.UDPConn) {
	request := make([]byte, echoBytes)
	for loop.Sleep(ctx, echoEvery) {
		tr.mu.Lock()
		silent := tr.silent
		binary.BigEndian.PutUint32(request[1:], tr.round)
		tr.mu.Unlock()
		if silent {
			continue
		}
		for _, p := range tr.pairs {
			_, _ = sockets[p.from].WriteToUDPAddrPort(request, netip.AddrPortFrom(containerAddress(p.to), echoPort)) // a loss like any other
		}
	}
}

func (tr *traffic) receive(site int, socket *net.UDPConn) {
	b := make([]byte, echoBytes)
	for {
		_, from, err := socket.ReadFromUDPAddrPort(b)
		if err != nil {
			return
		}
		if b[0] == 0 {
			b[0] = 1
			_, _ = socket.WriteToUDPAddrPort(b, from)
			continue
		}
		tr.mu.Lock()
		for _, p := range tr.pairs {
			if p.from == site && containerAddress(p.to) == from.Addr() && binary.BigEndian.Uint32(b[1:]) == tr.round {
				tr.answered[p]++
			}
		}
		tr.mu.Unlock()
	}
}

// newRound makes earlier requests count no longer.
func (tr *traffic) newRound(silent bool) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.silent = silent
	tr.round++
	clear(tr.answered)
}

// talk fails if one of some pairs has too few answers in this round.
func (tr *traffic) talk(pairs []pair) error {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	var mute []pair
	for _, p := range pairs {
		if tr.answered[p] < answersNeeded {
			mute = append(mute, p)
		}
	}
	if len(mute) > 0 {
		return fmt.Errorf("the containers of %v get no answers", mute)
	}
	return nil
}

// upload sends from a site's host as fast as TCP can, until the result is called. It bypasses the overlay.
func (s *site) upload() (stop func()) {
	// CUBIC fills any queue, and BBR would not.
	dialer := net.Dialer{Timeout: rig.Patience(), Control: func(_, _ string, raw syscall.RawConn) (err error) {
		_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic") })
		return err
	}}
	var conn net.Conn
	linktest.Must(s.world.t, rig.InNetns(s.Netns(), func() (err error) {
		conn, err = dialer.Dial("tcp", net.JoinHostPort(s.provider(), sinkPort))
		return err
	}))
	go func() {
		for block := make([]byte, 64<<10); ; {
			if _, err := conn.Write(block); err != nil {
				return
			}
		}
	}()
	return func() {
		_ = conn.(*net.TCPConn).SetLinger(0) // drops what is unsent
		conn.Close()
	}
}

// queued returns the bytes in the queue of a slow uplink.
func (s *site) queued() (bytes int) {
	_, _ = fmt.Sscan(s.gateway.Sh(`tc -s -j qdisc show dev wan | grep -o '"backlog":[0-9]*' | cut -d: -f2`), &bytes)
	return bytes
}
