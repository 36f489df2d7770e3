//go:build e2e

package balancer

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/cmd/internal/discovery/catalog"
	statev1 "github.com/overlayd/overlayd/controlplane/api/overlayd/state/v1"
	"github.com/overlayd/overlayd/dataplane/checksum"
	"github.com/overlayd/overlayd/internal/netfilter/balance"
	"github.com/overlayd/overlayd/internal/netfilter/ctflow"
	"github.com/overlayd/overlayd/internal/netfilter/nft"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func install(t *testing.T, s *spec) {
	t.Helper()
	_, err := nft.With(nftables.TableFamilyINet, tablePrefix+"test", func(table *nft.Table) (nft.Change, error) { return table.Apply(&s.rules) })
	linktest.Must(t, err)
}

// pair is a client's namespace, which the test is in, and a server's with eight replicas.
type pair struct {
	t        *testing.T
	server   string
	subnet   netip.Prefix
	service  netip.Addr
	replicas []netip.Addr
	listener net.Listener
}

// bothFamilies runs a test for a service of each address family.
func bothFamilies(t *testing.T, test func(*pair)) {
	linktest.Need(t, "ip")
	for name, subnet := range map[string]string{"IPv4": "10.42.0.0/24", "IPv6": "fd00:42::/64"} {
		t.Run(name, func(t *testing.T) {
			linktest.Enter(t)
			p := netip.MustParsePrefix(subnet)
			l := &pair{t: t, server: linktest.Named(t, "server"), subnet: p, service: p.Addr().Next()}
			client := l.service.Next()
			script := fmt.Sprintf("ip link add eth0 up type veth peer name %s netns %s; ip -n %[2]s link set %[1]s up; ip addr add %[3]v/%d dev eth0 nodad", IngressInterface, l.server, client, p.Bits())
			s := catalog.Service{Service: &statev1.Service{}, IPs: []netip.Addr{l.service}}
			for a := client.Next(); len(l.replicas) < 8; a = a.Next() {
				script += fmt.Sprintf("; ip -n %s addr add %v/%d dev %s nodad", l.server, a, p.Bits(), IngressInterface)
				l.replicas = append(l.replicas, a)
				s.Replicas = append(s.Replicas, catalog.Replica{Endpoint: &statev1.Endpoint{Ips: []string{a.String()}}})
			}
			if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			for _, name := range shortened {
				linktest.Setting(t, "net/netfilter/nf_conntrack_"+name, "1")
				linktest.In(t, l.server, func() { linktest.Setting(t, "net/netfilter/nf_conntrack_"+name, "1") })
			}
			install(t, clientSpec([]catalog.Service{s}))
			linktest.In(t, l.server, func() {
				var err error
				l.listener, err = net.Listen("tcp", ":80")
				linktest.Must(t, err)
			})
			defer l.listener.Close()
			test(l)
		})
	}
}

// shortened are the sysctls that the tests set to 1 s.
var shortened = []string{"tcp_timeout_established", "tcp_timeout_close_wait", "tcp_timeout_fin_wait", "udp_timeout", "udp_timeout_stream"}

func (l *pair) dial(protocol string, a netip.Addr, port uint16) net.Conn {
	l.t.Helper()
	c, err := net.DialTimeout(protocol, netip.AddrPortFrom(a, port).String(), linktest.Patience)
	linktest.Must(l.t, err)
	l.t.Cleanup(func() { c.Close() })
	return c
}

func (l *pair) connect(a netip.Addr, port uint16) (client, server *net.TCPConn) {
	l.t.Helper()
	c := l.dial("tcp", a, port)
	s, err := l.listener.Accept()
	linktest.Must(l.t, err)
	l.t.Cleanup(func() { s.Close() })
	return c.(*net.TCPConn), s.(*net.TCPConn)
}

// carries expects that a byte gets from one end to the other.
func (l *pair) carries(what string, from io.Writer, to net.Conn) {
	l.t.Helper()
	_, err := from.Write([]byte{1})
	if err == nil {
		linktest.Must(l.t, to.SetReadDeadline(time.Now().Add(linktest.Patience/3)))
		_, err = to.Read(make([]byte, 1))
	}
	if err != nil {
		l.t.Errorf("%s: %v", what, err)
	}
}

// outlast returns when the shortened timeouts have passed: a later flow that is not translated has expired.
func (l *pair) outlast() {
	const discard = 9
	_, err := l.dial("udp", l.replicas[0], discard).Write(nil)
	linktest.Must(l.t, err)
	linktest.Await(l.t, "the end of a direct flow", func() bool {
		flows, err := ctflow.Sample(100)
		return err == nil && !slices.ContainsFunc(flows, func(f ctflow.Flow) bool { return f.Original.Dst.Port() == discard })
	})
}

// A server may speak after a silence that is longer than the conntrack timeouts of the client and of the task.
func TestLateAnswers(t *testing.T) {
	bothFamilies(t, func(l *pair) {
		t, task := l.t, l.replicas[0]
		var udp net.PacketConn
		linktest.In(t, l.server, func() {
			install(t, &spec{rules: *l.task().Rules()})
			var err error
			udp, err = net.ListenPacket("udp", netip.AddrPortFrom(task, 80).String())
			linktest.Must(t, err, udp.SetDeadline(time.Now().Add(linktest.Patience)))
		})
		defer udp.Close()
		idle, idleServer := l.connect(l.service, 8080)
		half, halfServer := l.connect(l.service, 8080)
		other, otherServer := l.connect(l.service, 8080)
		datagrams := l.dial("udp", l.service, 8080)
		_, err := datagrams.Write(nil)
		linktest.Must(t, err, half.CloseWrite(), otherServer.CloseWrite())
		_, from, err := udp.ReadFrom(nil)
		linktest.Must(t, err)
		for _, c := range []net.Conn{halfServer, other} {
			_, err := io.ReadAll(c)
			linktest.Must(t, err)
		}
		l.outlast()
		l.carries("an idle connection", idleServer, idle)
		l.carries("a connection that the client has half closed", halfServer, half)
		l.carries("a connection that the server has half closed", other, otherServer)
		l.carries("a UDP flow", replier{udp, from}, datagrams)
		for _, name := range shortened {
			if b, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_" + name); string(b) != "1\n" {
				t.Errorf("the container's %s is now %q, %v", name, b, err)
			}
		}
	})
}

type replier struct {
	net.PacketConn
	to net.Addr
}

func (r replier) Write(b []byte) (int, error) { return r.WriteTo(b, r.to) }

// Connections find their replicas again after `conntrack -F`. Direct ones can still be closed and reset.
func TestLostEntries(t *testing.T) {
	bothFamilies(t, func(l *pair) {
		var clients, servers []net.Conn
		for range 10 {
			c, s := l.connect(l.service, 80)
			clients, servers = append(clients, c), append(servers, s)
		}
		closed, closer := l.connect(l.replicas[0], 80)
		aborter, aborted := l.connect(l.replicas[0], 80)
		_, err := ctflow.Delete(func(ctflow.Flow) bool { return true })
		linktest.Must(l.t, err)
		for i := 0; i < len(clients) && !l.t.Failed(); i++ {
			l.carries("a request", clients[i], servers[i])
			l.carries("a response", servers[i], clients[i])
		}
		linktest.Must(l.t, closer.Close(), aborter.SetLinger(0), aborter.Close())
		for c, want := range map[net.Conn]string{closed: "EOF", aborted: "reset"} {
			linktest.Must(l.t, c.SetDeadline(time.Now().Add(linktest.Patience)))
			if _, err := c.Read(make([]byte, 1)); !strings.Contains(fmt.Sprint(err), want) {
				l.t.Errorf("a direct connection ends with %v, want %s", err, want)
			}
		}
	})
}

// TCP ignores a segment that is far outside the window. It must not reset a translated connection either.
func TestStraySegment(t *testing.T) {
	bothFamilies(t, func(l *pair) {
		t, raw, pseudo := l.t, "ip4:tcp", checksum.PseudoIPv4
		if l.service.Is6() {
			raw, pseudo = "ip6:tcp", checksum.PseudoIPv6
		}
		client, server := l.connect(l.service, 80)
		from, to := server.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap(), client.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		sniffer, err := net.ListenIP(raw, nil)
		linktest.Must(t, err, sniffer.SetDeadline(time.Now().Add(linktest.Patience)))
		defer sniffer.Close()
		l.carries("before", server, client)
		segment := make([]byte, 200)
		n, _, err := sniffer.ReadFrom(segment)
		linktest.Must(t, err)
		segment = segment[:n]
		const sequenceAt, checksumAt = 4, 16
		segment[sequenceAt] += 0x40
		clear(segment[checksumAt:][:2])
		binary.BigEndian.PutUint16(segment[checksumAt:], ^checksum.Fold(checksum.Sum(segment, pseudo(from.AsSlice(), to.AsSlice(), unix.IPPROTO_TCP, n))))
		linktest.In(t, l.server, func() {
			c, err := net.DialIP(raw, &net.IPAddr{IP: from.AsSlice()}, &net.IPAddr{IP: to.AsSlice()})
			linktest.Must(t, err)
			_, err = c.Write(segment)
			linktest.Must(t, err, c.Close())
		})
		_, _, err = sniffer.ReadFrom(segment) // it has arrived
		linktest.Must(t, err)
		l.carries("a request", client, server)
		l.carries("a response", server, client)
	})
}

// task describes the first replica as a task that publishes port 80 as 8080.
func (l *pair) task() *balance.Task {
	return &balance.Task{Device: IngressInterface, Addresses: []netip.Prefix{netip.PrefixFrom(l.replicas[0], l.subnet.Bits())}, Ports: []balance.Port{
		{Protocol: unix.IPPROTO_TCP, Published: 8080, Target: 80}, {Protocol: unix.IPPROTO_UDP, Published: 8080, Target: 80},
	}}
}

// A task gets packets from outside addresses only if its service asks for them, and only at published ports.
func TestOutsideSources(t *testing.T) {
	bothFamilies(t, func(l *pair) {
		t, outside := l.t, netip.MustParseAddr(map[bool]string{true: "203.0.113.9", false: "2001:db8::9"}[l.service.Is4()])
		if out, err := exec.Command("ip", "addr", "add", outside.String(), "dev", "eth0", "nodad").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		var server *net.UDPConn
		linktest.In(t, l.server, func() {
			linktest.Setting(t, "net/ipv4/conf/all/rp_filter", "0")
			linktest.Setting(t, "net/ipv4/conf/"+IngressInterface+"/rp_filter", "0")
			server = linktest.UDP(t, netip.AddrPortFrom(l.replicas[0], 80))
		})
		from := map[string]*net.UDPConn{"outside": linktest.UDP(t, netip.AddrPortFrom(outside, 0)), "inside": linktest.UDP(t, netip.AddrPortFrom(l.service.Next(), 0))}
		for _, want := range []string{"inside 8080", "outside 8080"} {
			task := l.task()
			task.ClientAddress = want == "outside 8080"
			linktest.In(t, l.server, func() { install(t, &spec{rules: *task.Rules()}) })
			for _, x := range []struct {
				from string
				port uint16
			}{{"outside", 80}, {"outside", 8080}, {"inside", 8080}} {
				_, err := from[x.from].WriteToUDPAddrPort(fmt.Append(nil, x.from, " ", x.port), netip.AddrPortFrom(l.replicas[0], x.port))
				linktest.Must(t, err)
			}
			b := make([]byte, 100)
			linktest.Must(t, server.SetDeadline(time.Now().Add(linktest.Patience)))
			if n, err := server.Read(b); string(b[:n]) != want {
				t.Errorf("the first datagram is %q (%v), want %q", b[:n], err, want)
			}
		}
	})
}

// The kernel chooses the replica that the catalog predicts, also after the ruleset was saved and loaded.
//
//test:stock
func TestAffinity(t *testing.T) {
	bothFamilies(t, func(l *pair) {
		s := catalog.Service{Service: &statev1.Service{Affinity: true}, ID: "web", IPs: []netip.Addr{l.service}}
		for _, a := range l.replicas {
			s.Replicas = append(s.Replicas, catalog.Replica{Endpoint: &statev1.Endpoint{Id: a.String(), Ips: []string{a.String()}}})
		}
		for ; len(s.Replicas) > 0; s.Replicas = s.Replicas[1:] {
			install(l.t, clientSpec([]catalog.Service{s}))
			if len(s.Replicas) == 4 {
				linktest.NFT(l.t, "flush ruleset\n"+linktest.NFT(l.t, "list ruleset"))
			}
			want := netip.AddrPortFrom(s.BackendsFor(l.service.Next())[0], 80)
			for range 5 {
				if _, server := l.connect(l.service, 80); server.LocalAddr().String() != want.String() {
					l.t.Fatalf("with %d replicas the client reaches %v, want %v", len(s.Replicas), server.LocalAddr(), want)
				}
			}
		}
	})
}
