package vtep

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/dataplane/frametest"
	"github.com/overlayd/overlayd/dataplane/header"
	"github.com/overlayd/overlayd/dataplane/seal"
	"github.com/overlayd/overlayd/vtep/internal/keys"
	"github.com/overlayd/overlayd/vtep/link"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// freshKey is what two hosts would agree on.
func freshKey(t *testing.T) seal.Key {
	t.Helper()
	b := make([]byte, 2*seal.RandomLen+4)
	_, err := rand.Read(b)
	linktest.Must(t, err)
	k, err := seal.Derive(binary.BigEndian.Uint32(b[2*seal.RandomLen:]), b[:seal.RandomLen], b[seal.RandomLen:2*seal.RandomLen], "a", "b")
	linktest.Must(t, err)
	return k
}

// agree gives hosts a new key for what host i sends to the other.
func agree(t *testing.T, hosts [2]*host, family string, i int) seal.Key {
	t.Helper()
	k := freshKey(t)
	hosts[1-i].must(request{Op: "open with", Peers: []netip.Addr{underlays[family][i]}, Key: k})
	hosts[i].must(request{Op: "seal with", Peers: []netip.Addr{underlays[family][1-i]}, Key: k})
	return k
}

// startSealed runs a VTEP with two workers on both hosts, with an encrypted network between them.
func (p *pair) startSealed(t *testing.T, family string, disable ...string) [2]*host {
	t.Helper()
	var hosts [2]*host
	for i := range hosts {
		n := blue(i, family)
		n.Sealed = true
		hosts[i] = p.startAt(t, i, Config{Networks: []Network{n}, Disable: disable, Queues: 2})
	}
	for i, h := range hosts {
		linktest.Await(t, "wish for a key", func() bool {
			return slices.Equal(h.tell("keys").Wanted, []netip.Addr{underlays[family][1-i]})
		})
		agree(t, hosts, family, i)
	}
	return hosts
}

// The MTU allows for the encryption overhead, and packets up to that size pass.
func TestSealed(t *testing.T) {
	for _, c := range []struct {
		family         string
		underlay, want int
	}{{"IPv4", 1500, 1418}, {"IPv4", 1400, 1318}, {"IPv4", 9000, 8918}, {"IPv6", 1500, 1398}} {
		t.Run(fmt.Sprint(c.family, " ", c.underlay), func(t *testing.T) {
			p := newPair(t)
			for i := range p.ns {
				p.enter(t, i)
				linktest.Must(t, link.SetMTU("eth0", c.underlay))
			}
			hosts := p.startSealed(t, c.family)
			for _, h := range hosts {
				linktest.Await(t, "MTU of a sealed network", func() bool { return int(h.network().MTU) == c.want && h.path().Settled })
			}
			p.exchange(t, overlay, c.want-28)
			p.exchange(t, overlay6, c.want-48)
		})
	}
}

const marker = "what stations say to each other"

// eavesdrop captures on eth0 of host 0. The returned function stops it, and counts the encrypted packets and those with
// the plaintext marker.
func (p *pair) eavesdrop(t *testing.T) (end func() (sealed, open int)) {
	t.Helper()
	p.enter(t, 0)
	all := int(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL)))
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all)
	linktest.Must(t, err)
	linktest.Must(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: uint16(all), Ifindex: linktest.Device(t, "eth0").Attrs().Index}),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 64<<20),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 50_000}))
	var over atomic.Bool
	counts := make(chan [2]int)
	go func() {
		var n [2]int
		for buf := make([]byte, 1<<17); ; {
			k, _, err := unix.Recvfrom(fd, buf, 0)
			if err != nil {
				if over.Load() {
					break // and nothing is left to read
				}
				continue
			}
			if bytes.Contains(buf[:k], []byte("\x00ovs")) {
				n[0]++
			}
			if bytes.Contains(buf[:k], []byte(marker)) {
				n[1]++
			}
		}
		unix.Close(fd)
		counts <- n
	}()
	return func() (int, int) {
		over.Store(true)
		n := <-counts
		return n[0], n[1]
	}
}

// talk is a socket in the overlay of each host.
type talk [2]*net.UDPConn

func (p *pair) talk(t *testing.T) talk {
	t.Helper()
	var s talk
	for i := range s {
		p.enter(t, i)
		s[i] = linktest.UDP(t, netip.AddrPortFrom(overlay(i), 0))
		t.Cleanup(func() { s[i].Close() })
	}
	return s
}

// say sends the marker from host i.
func (s talk) say(t *testing.T, i int) {
	t.Helper()
	if _, err := s[i].WriteToUDPAddrPort([]byte(marker), s[1-i].LocalAddr().(*net.UDPAddr).AddrPort()); err != nil {
		t.Error(err)
	}
}

// hear reports whether host i gets the marker within a time.
func (s talk) hear(t *testing.T, i int, patience time.Duration) bool {
	t.Helper()
	if err := s[i].SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Error(err)
	}
	var buf [100]byte
	n, _, err := s[i].ReadFromUDPAddrPort(buf[:])
	return err == nil && string(buf[:n]) == marker
}

func (h *host) dropped(reason forward.DropReason) (n uint64) {
	h.t.Helper()
	for _, d := range h.tell("drops").Drops {
		if d.Reason == reason {
			n += d.Count
		}
	}
	return n
}

// No plaintext is sent or accepted: without keys, with keys, after one side was killed, and with each feature off in
// turn.
func TestSealedOnTheWire(t *testing.T) {
	t.Parallel() // it mostly waits
	for _, off := range append([]string{""}, FeatureNames()...) {
		t.Run("without "+off, func(t *testing.T) {
			var disable []string
			if off != "" {
				disable = []string{off}
			}
			p := newPair(t)
			end := p.eavesdrop(t)
			var hosts [2]*host
			start := func(i int) {
				n := blue(i, "IPv4")
				n.Sealed = true
				hosts[i] = p.startAt(t, i, Config{Networks: []Network{n}, Disable: disable, Queues: 2})
			}
			start(0)
			start(1)
			s := p.talk(t)
			linktest.Await(t, "drop for want of a key", func() bool { s.say(t, 0); return hosts[0].dropped(forward.SealNoKey) > 0 })

			for i := range hosts {
				agree(t, hosts, "IPv4", i)
			}
			for i := range hosts {
				linktest.Await(t, "what the other says", func() bool { s.say(t, i); return s.hear(t, 1-i, time.Second) })
			}

			// Somebody sends plain VXLAN under the address of a peer.
			p.enter(t, 1)
			forger := linktest.UDP(t, netip.AddrPortFrom(underlays["IPv4"][1], 0))
			defer forger.Close()
			forged := make([]byte, header.VXLANLen)
			header.VXLAN(forged).Encode(42)
			forged = append(forged, frametest.UDP4(frametest.Opts{SrcMAC: frametest.MAC(99), DstMAC: hosts[0].network().MAC}).Bytes()...)
			linktest.Await(t, "drop of a plain datagram", func() bool {
				_, err := forger.WriteToUDPAddrPort(forged, netip.AddrPortFrom(underlays["IPv4"][0], header.VXLANPort))
				linktest.Must(t, err)
				return hosts[0].dropped(forward.SealMissing) > 0
			})
			for _, e := range hosts[0].must(request{Op: "fdb", Name: "blue"}).FDB {
				if e.MAC == frametest.MAC(99) {
					t.Error("learned from a plain datagram")
				}
			}

			// The other host restarts without keys. This host is notified and requests a new key.
			hosts[1].kill()
			p.enter(t, 1)
			linktest.Await(t, "end of the host that was killed", func() bool {
				c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(underlays["IPv4"][1], header.VXLANPort)))
				return err == nil && c.Close() == nil
			})
			start(1)
			s = p.talk(t)
			if off != FeaturePathProbes {
				linktest.Await(t, "wish for another key", func() bool { s.say(t, 0); return len(hosts[0].tell("keys").Wanted) == 1 })
			}
			for i := range hosts {
				agree(t, hosts, "IPv4", i)
			}
			linktest.Await(t, "what is said after a restart", func() bool { s.say(t, 0); return s.hear(t, 1, time.Second) })

			// The other host is removed.
			before := hosts[0].dropped(forward.SealUnknown)
			hosts[0].must(request{Op: "forget keys", Peers: []netip.Addr{underlays["IPv4"][1]}})
			for s.hear(t, 0, 10*time.Millisecond) { // what was on its way
			}
			linktest.Await(t, "drop of what the removed host says", func() bool {
				s.say(t, 1)
				return hosts[0].dropped(forward.SealUnknown) > before
			})
			if s.hear(t, 0, 10*time.Millisecond) {
				t.Error("a removed host is heard")
			}
			if sealed, open := end(); open != 0 || sealed == 0 {
				t.Errorf("%d sealed datagrams on the wire, and %d that can be read", sealed, open)
			}
		})
	}
}

// bulkFlow sends TCP from host 0 to host 1 at full speed until the test ends. The function that it returns waits until
// all has arrived that was under way when it was called.
func (p *pair) bulkFlow(t *testing.T) (flush func()) {
	t.Helper()
	p.enter(t, 1)
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(overlay(1), 0)))
	linktest.Must(t, err)
	defer l.Close()
	p.enter(t, 0)
	from, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	linktest.Must(t, err)
	to, err := l.Accept()
	linktest.Must(t, err, from.SetWriteBuffer(128<<10)) // so that the flow cannot overflow the VTEP's socket
	var sent, received atomic.Int64
	var running sync.WaitGroup
	for count, move := range map[*atomic.Int64]func([]byte) (int, error){&sent: from.Write, &received: to.Read} {
		running.Go(func() {
			for buf := make([]byte, 1<<16); ; {
				n, err := move(buf)
				if err != nil {
					return
				}
				count.Add(int64(n))
			}
		})
	}
	t.Cleanup(func() { from.Close(); to.Close(); running.Wait() })
	return func() {
		t.Helper()
		mark := sent.Load() + 1<<20
		linktest.Await(t, "progress of the TCP flow", func() bool { return received.Load() > mark })
	}
}

// Both sides get new keys under a bulk flow, and lose nothing. A receiver keeps only keys.MaxReceiving keys, so each round waits
// for its packets: on a busy machine the test could otherwise replace them all while one packet is in a queue.
func TestSealedNewKeys(t *testing.T) {
	p := newPair(t)
	hosts := p.startSealed(t, "IPv4")
	flush := p.bulkFlow(t)
	s := p.talk(t)
	const window = 32 // datagrams under way: what sockets hold
	for round := range 3 * keys.MaxReceiving {
		for i := range hosts {
			var saying sync.WaitGroup
			saying.Go(func() {
				for range window {
					s.say(t, i)
				}
			})
			agree(t, hosts, "IPv4", i)
			saying.Wait()
			for n := range window {
				if !s.hear(t, 1-i, linktest.Patience) {
					t.Fatalf("key %d of host %d: %d of %d datagrams arrived; drops: %+v", round, i, n, window, hosts[1-i].tell("drops").Drops)
				}
			}
		}
		flush()
	}
	for i, h := range hosts {
		if n := h.dropped(forward.SealUnknown) + h.dropped(forward.SealForged) + h.dropped(forward.SealReplayed); n > 0 {
			t.Errorf("host %d could not open %d datagrams: %+v", i, n, h.tell("drops").Drops)
		}
		if k := h.tell("keys").Keys; len(k) != 1 || k[0].Opens > keys.MaxReceiving || k[0].Sealed.IsZero() {
			t.Errorf("host %d: %+v", i, k)
		}
	}
}

// A host that cannot encrypt does not take part, and says why.
func TestSealedWithoutCipher(t *testing.T) {
	p := newPair(t)
	t.Setenv("GODEBUG", "fips140=only")
	p.enter(t, 0)
	n := blue(0, "IPv4")
	n.Sealed = true
	a := startHost(t).ask(request{Op: "new", Config: &Config{Networks: []Network{n}}})
	if a.Kind != "host" || a.Field != "networks[0].sealed" || !strings.Contains(a.Err, "cannot encrypt") {
		t.Errorf("%s error at %q: %s", a.Kind, a.Field, a.Err)
	}
}
