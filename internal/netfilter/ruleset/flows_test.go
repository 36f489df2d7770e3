//go:build e2e

package ruleset

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// site is a host, which the test is in, with one container and two uplinks to a router. The router is also the outside.
type site struct {
	t                 *testing.T
	network           Network
	container, router string
	inside            [2]netip.Addr // of the container
}

// The addresses for each family.
var (
	firstUplink, secondUplink = addrs("192.0.2.1", "2001:db8:1::1"), addrs("198.51.100.1", "2001:db8:2::1")
	outside                   = addrs("203.0.113.1", "2001:db8:3::1")
)

// onEachKind runs a test on a bridged and on a routed network, in both families. Port 8080 of the host leads to the container's port 80.
func onEachKind(t *testing.T, test func(s *site, family int)) {
	linktest.Need(t, "ip", "nft")
	if !linktest.Alone(t) {
		return
	}
	for _, s := range []*site{
		{network: bridgedExample(), inside: [2]netip.Addr(addrs("10.42.0.2", "fd00:42::2"))},
		{network: routedExample(), inside: [2]netip.Addr(addrs("10.244.1.2", "fd00:244:0:1::2"))},
	} {
		t.Run(s.network.Device, func(t *testing.T) {
			linktest.Lock(t)
			s.t, s.container, s.router = t, linktest.Named(t, "container"), linktest.Named(t, "router")
			s.build()
			for family := range outside {
				test(s, family)
			}
		})
	}
}

func (s *site) build() {
	t, device := s.t, s.network.Device
	if s.network.Routed != nil {
		device = "veth1"
		linktest.NFT(t, fmt.Sprintf(`table inet portmap { chain c { type nat hook prerouting priority -100; tcp dport 8080 dnat ip to %v:80; tcp dport 8080 dnat ip6 to [%v]:80; }; }`, s.inside[0], s.inside[1]))
	}
	const prepare = "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad; ip link set lo up"
	linktest.In(t, s.container, func() { shell(t, prepare) })
	linktest.In(t, s.router, func() { shell(t, prepare) })
	shell(t, prepare+"; echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding")
	for _, ends := range [][3]string{{device, "eth0", s.container}, {"eth0", "first", s.router}, {"eth1", "second", s.router}} {
		shell(t, "ip link add %s up type veth peer name %s netns %s; ip -n %[3]s link set %[2]s up", ends[0], ends[1], ends[2])
		t.Cleanup(func() { shell(t, "ip link del %s", ends[0]) })
		linktest.Carrier(t, ends[0])
	}
	for f, bits := range []int{24, 64} {
		ip := fmt.Sprintf("ip -%d", 4+2*f)
		shell(t, `%[1]s address add %[2]v/%[3]d dev %[4]s; %[1]s -n %[5]s address add %[6]v/%[3]d dev eth0; %[1]s -n %[5]s route add default via %[2]v`,
			ip, s.network.Host[f], bits, device, s.container, s.inside[f])
		shell(t, `%[1]s -n %[2]s address add %[3]v dev lo; %[1]s address add %[4]v/%[8]d dev eth0; %[1]s -n %[2]s address add %[5]v/%[8]d dev first
			%[1]s address add %[6]v/%[8]d dev eth1; %[1]s -n %[2]s address add %[7]v/%[8]d dev second
			%[1]s route add default via %[5]v; %[1]s route add default via %[7]v table 101; %[1]s rule add from %[6]v table 101`,
			ip, s.router, outside[f], firstUplink[f], firstUplink[f].Next(), secondUplink[f], secondUplink[f].Next(), bits)
		t.Cleanup(func() { shell(t, "%s rule del from %v", ip, secondUplink[f]) })
	}
	linktest.In(t, s.router, func() { // as a cloud does
		linktest.NFT(t, "table inet cloud { chain c { type filter hook prerouting priority 0; meta l4proto tcp fib saddr . iif oif missing counter drop; }; }")
	})
	t.Cleanup(func() { linktest.Must(t, Remove()); linktest.NFT(t, "flush ruleset") })
	a := newApplier(t)
	if s.network.Routed != nil {
		linktest.Must(t, a.SetRouted(4097, &s.network))
	} else {
		linktest.Must(t, a.SetBridged([]Network{s.network}, Families{}))
	}
	a.flows.workers.Wait()
}

// connect returns both ends of a connection between two namespaces. "" is the host.
func (s *site) connect(client, server string, from, to netip.Addr, port uint16) (c, accepted *net.TCPConn) {
	t := s.t
	t.Helper()
	in := func(name string, f func()) {
		if name == "" {
			f()
		} else {
			linktest.In(t, name, f)
		}
	}
	var l *net.TCPListener
	var err error
	in(server, func() { l, err = net.ListenTCP("tcp", &net.TCPAddr{Port: 80}) })
	linktest.Must(t, err)
	defer l.Close()
	var conn net.Conn
	d := net.Dialer{Timeout: linktest.Patience / 3, LocalAddr: &net.TCPAddr{IP: from.AsSlice()}}
	in(client, func() { conn, err = d.Dial("tcp", netip.AddrPortFrom(to, port).String()) })
	linktest.Must(t, err)
	accepted, err = l.AcceptTCP()
	linktest.Must(t, err)
	t.Cleanup(func() { conn.Close(); accepted.Close() })
	return conn.(*net.TCPConn), accepted
}

// translated returns the clients and the servers of connections that leave the network, and that enter it.
func (s *site) translated(f int) (clients, servers []*net.TCPConn) {
	out, outServer := s.connect(s.container, s.router, netip.Addr{}, outside[f], 80)
	in, inServer := s.connect(s.router, s.container, outside[f], firstUplink[f], 8080)
	return []*net.TCPConn{out, in}, []*net.TCPConn{outServer, inServer}
}

// carries expects that a byte gets from one end to the other.
func (s *site) carries(from, to net.Conn) {
	s.t.Helper()
	_, err := from.Write([]byte{1})
	if err == nil {
		linktest.Must(s.t, to.SetReadDeadline(time.Now().Add(linktest.Patience/3)))
		_, err = to.Read(make([]byte, 1))
	}
	if err != nil {
		s.t.Errorf("from %v to %v: %v", from.LocalAddr(), to.LocalAddr(), err)
	}
}

func TestSecondUplink(t *testing.T) {
	onEachKind(t, func(s *site, f int) {
		s.carries(s.connect(s.router, s.container, outside[f], secondUplink[f], 8080))
		s.carries(s.connect(s.router, s.container, outside[f], firstUplink[f], 8080))
		if s.network.Routed == nil { // portmap has its own hairpin rule
			s.carries(s.connect(s.container, s.container, netip.Addr{}, secondUplink[f], 8080))
		}
	})
}

func TestHalfClosed(t *testing.T) {
	onEachKind(t, func(s *site, f int) {
		t := s.t
		linktest.Setting(t, "net/netfilter/nf_conntrack_tcp_timeout_close_wait", "1")
		clients, servers := s.translated(f)
		direct, directServer := s.connect("", s.router, netip.Addr{}, outside[f], 80)
		for i, c := range append(clients, direct) {
			linktest.Must(t, c.CloseWrite())
			_, err := io.ReadAll(append(servers, directServer)[i])
			linktest.Must(t, err)
		}
		linktest.Await(t, "the entry of a later connection without NAT to expire", func() bool {
			flows, err := ctflow.Sample(100)
			return err == nil && !slices.ContainsFunc(flows, func(f ctflow.Flow) bool { return f.Original.Src.String() == direct.LocalAddr().String() })
		})
		for i := range clients {
			s.carries(servers[i], clients[i])
		}
	})
}

// TCP ignores a segment that is far outside the window, and the host must not answer it in the container's place.
func TestStraySegment(t *testing.T) {
	onEachKind(t, func(s *site, f int) {
		t := s.t
		clients, servers := s.translated(f)
		for _, ends := range [][2]*net.TCPConn{{servers[0], clients[0]}, {clients[1], servers[1]}} {
			far, near := ends[0], ends[1]
			from, to := far.LocalAddr().(*net.TCPAddr), far.RemoteAddr().(*net.TCPAddr)
			raw := fmt.Sprintf("ip%d:tcp", 4+2*f)
			var sniffer *net.IPConn
			linktest.In(t, s.router, func() {
				var err error
				sniffer, err = net.DialIP(raw, &net.IPAddr{IP: from.IP}, &net.IPAddr{IP: to.IP})
				linktest.Must(t, err, sniffer.SetDeadline(time.Now().Add(linktest.Patience)))
			})
			s.carries(near, far)
			seen := make([]byte, 200)
			for int(binary.BigEndian.Uint16(seen)) != to.Port {
				_, _, err := sniffer.ReadFrom(seen)
				linktest.Must(t, err)
			}
			// The answer to that segment, 1 GB ahead.
			const ack = 0x10
			stray := slices.Concat(seen[2:4], seen[0:2], seen[8:12], seen[4:8], []byte{5 << 4, ack, 1, 0, 0, 0, 0, 0, '.', '.'})
			stray[4] += 0x40
			binary.BigEndian.PutUint16(stray[16:], tcpChecksum(from.AddrPort().Addr().Unmap(), to.AddrPort().Addr().Unmap(), stray))
			resets := s.resets()
			_, err := sniffer.Write(stray)
			linktest.Must(t, err, sniffer.Close())
			linktest.Await(t, "the host's TCP to get the segment", func() bool { return s.resets() != resets })
			s.carries(far, near)
		}
		// The host still refuses connections at once.
		linktest.In(t, s.router, func() {
			if _, err := net.DialTimeout("tcp", netip.AddrPortFrom(firstUplink[f], 81).String(), linktest.Patience); !strings.Contains(fmt.Sprint(err), "refused") {
				t.Errorf("a closed port of the host: %v", err)
			}
		})
	})
}

// resets returns the number of resets that the host's TCP has generated.
func (s *site) resets() string { return shell(s.t, "nstat -asz TcpOutRsts | awk '/Rsts/ {print $2}'") }

func tcpChecksum(from, to netip.Addr, segment []byte) uint16 {
	sum := uint32(unix.IPPROTO_TCP + len(segment))
	for word := range slices.Chunk(slices.Concat(from.AsSlice(), to.AsSlice(), segment), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum>>16 != 0 {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// Packets without a conntrack entry do not leave with the container's address, and the MSS fits the uplink.
func TestEgress(t *testing.T) {
	onEachKind(t, func(s *site, f int) {
		t := s.t
		shell(t, "ip link set eth0 mtu 1400; nft 'add table inet raw; add chain inet raw c { type filter hook prerouting priority raw; }; add rule inet raw c udp dport 99 notrack'")
		dropped := func() uint64 {
			drops, err := ReadDrops()
			linktest.Must(t, err)
			return drops.OfBridged(s.network.Device)[conntrackInvalid].Packets + drops.OfRouted(4097)[conntrackInvalid].Packets
		}
		c, _ := s.connect(s.container, s.router, netip.Addr{}, outside[f], 80)
		raw, err := c.SyscallConn()
		linktest.Must(t, err, raw.Control(func(fd uintptr) {
			if mss, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG); err != nil || mss > 1400-40-20*f {
				t.Errorf("the MSS is %d, %v", mss, err)
			}
		}))
		before := dropped()
		linktest.In(t, s.container, func() {
			u, err := net.Dial("udp", netip.AddrPortFrom(outside[f], 99).String())
			linktest.Must(t, err)
			_, err = u.Write(nil)
			linktest.Must(t, err, u.Close())
		})
		linktest.Await(t, "the drop of an untracked packet", func() bool { return dropped() > before })
	})
}

// A network that the operator routes is open to the outside, and still closed to other routed networks.
func TestOpenNetworkIsIsolated(t *testing.T) {
	onEachKind(t, func(s *site, f int) {
		if s.network.Routed == nil {
			return
		}
		t, other := s.t, routedExample()
		other.Device, other.Subnets, other.Routed = "ovr-5", nets("10.5.0.0/16", "fd00:5::/56"), &Routed{VNI: 5, Egress: RoutedByOperator}
		to := other.Subnets[f].Addr().Next()
		shell(t, "ip link add ovr-5 up type veth peer name spare; ip link set spare up; ip route add %v dev ovr-5", other.Subnets[f])
		defer shell(t, "ip link del ovr-5")
		linktest.Must(t, newApplier(t).SetRouted(5, &other))
		dropped := func() uint64 {
			drops, err := ReadDrops()
			linktest.Must(t, err)
			return drops.OfRouted(5)[otherNetwork].Packets
		}
		before := dropped()
		linktest.Await(t, "a drop", func() bool {
			linktest.In(t, s.container, func() {
				u, err := net.Dial("udp", netip.AddrPortFrom(to, 9).String())
				linktest.Must(t, err)
				_, err = u.Write(nil)
				linktest.Must(t, err, u.Close())
			})
			return dropped() > before
		})
	})
}
