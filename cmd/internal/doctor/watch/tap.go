package watch

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/diagnosis/facts"
	"github.com/overlayd/overlayd/cmd/internal/diagnosis/rawip"
)

// The kernel copies each packet that the filter accepts, so a tap takes only a sample of a busy container. These limits apply to each
// second. A side gets more replies than requests, so that the sampled requests are complete.
const (
	requestsPerSide = 8
	queriesPerSide  = 64 // they are for different names
	maxMuted        = 48
	packetsPerTap   = 512
)

// maxDevices is how many devices of a namespace get a socket each. Before Linux 6.15, a socket for all devices costs time for every
// packet of the machine.
const maxDevices = 16

// allDevices stands for the index of each device.
const allDevices = 0

// tap watches one namespace.
type tap struct {
	namespace *facts.Namespace
	ledger    *ledger
	sockets   []int
	mayRefuse bool // its routes refuse some destinations
	tested    bool // doctor has sent queries of its own

	sides   map[side]int // the packets of this second
	packets int
	muted   []side
	deaf    bool // all packets are muted
	sampled bool
}

// open creates the sockets. It acts in the namespace of the calling thread.
func (t *tap) open(devices []int) error {
	if len(devices) > maxDevices {
		devices = []int{allDevices}
	}
	everything := filter(nil)
	for _, index := range devices {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open a packet socket: %w", err)
		}
		t.sockets = append(t.sockets, fd)
		if index == loopbackIndex { // each packet passes it twice
			_ = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1) // read skips them too
		}
		if err := rawip.Filter(fd, everything); err != nil {
			return fmt.Errorf("filter a packet socket: %w", err)
		}
		err = rawip.Listen(fd, index)
		if err != nil && !errors.Is(err, unix.ENODEV) { // the device may have gone
			return fmt.Errorf("bind a packet socket: %w", err)
		}
	}
	return nil
}

// loopbackIndex is the index of lo in every namespace.
const loopbackIndex = 1

// read passes the queued packets of a socket to the ledger.
func (t *tap) read(fd int, buf []byte, now time.Time) {
	for range packetsPerTap {
		n, from, err := unix.Recvfrom(fd, buf, 0)
		link, ok := from.(*unix.SockaddrLinklayer)
		if err != nil || !ok {
			break
		}
		t.packets++
		d, ours := directionOf(link)
		if p, ok := parse(buf[:n]); ok && ours {
			t.ledger.add(&p, d, now)
			t.charge(&p)
		}
	}
	if t.packets >= packetsPerTap || len(t.muted) > maxMuted {
		t.deaf, t.sampled = true, true
		t.refilter()
		t.ledger.doubt(netip.AddrPort{})
	}
	if stats, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); err == nil && stats.Drops > 0 {
		t.sampled = true
		t.ledger.doubt(netip.AddrPort{})
	}
}

// directionOf reports false for a broadcast, and for the second copy of a packet on the loopback device.
func directionOf(link *unix.SockaddrLinklayer) (d direction, ok bool) {
	switch {
	case link.Hatype == unix.ARPHRD_LOOPBACK:
		return looped, link.Pkttype != unix.PACKET_OUTGOING
	case link.Pkttype == unix.PACKET_OUTGOING:
		return sent, true
	}
	return received, link.Pkttype == unix.PACKET_HOST
}

// charge counts a packet against its side, and mutes that when it has had its share.
func (t *tap) charge(p *packet) {
	if p.icmp != "" {
		return
	}
	s := side{server: p.src}
	if p.toServer() {
		s = side{server: p.dst, toServer: true}
	}
	t.sides[s]++
	if t.sides[s] == s.share() {
		t.muted, t.sampled = append(t.muted, s), true
		t.refilter()
	}
	// A server's resets may use up its share before the requests have used theirs.
	if replies := (side{server: s.server}); t.sides[replies] >= replies.share() {
		t.ledger.doubt(s.server)
	}
}

// share returns how many packets of a side a tap takes in one second.
func (s side) share() int {
	share := requestsPerSide
	if asClientSees(s.server).Port() == dnsPort {
		share = queriesPerSide
	}
	if !s.toServer {
		share *= 2
	}
	return share
}

// renew begins the next second.
func (t *tap) renew(now time.Time) {
	t.ledger.settleBefore(now.Add(-memory))
	wasMuted := t.deaf || len(t.muted) > 0
	t.sides, t.packets, t.muted, t.deaf = map[side]int{}, 0, nil, false
	if wasMuted {
		t.refilter()
	}
}

func (t *tap) refilter() {
	program := []bpf.Instruction{bpf.RetConstant{}}
	if !t.deaf {
		program = filter(t.muted)
	}
	for _, fd := range t.sockets {
		_ = rawip.Filter(fd, program) // the old filter then lets more through, and the socket reports what it drops
	}
}
