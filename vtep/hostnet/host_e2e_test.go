//go:build e2e

package hostnet

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/overlayd/overlayd/internal/diagnosis/hostfacts"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func run(t *testing.T, script string) string {
	t.Helper()
	for _, program := range []string{"ip", "nft", "iptables"} {
		if strings.Contains(script, program+" ") {
			linktest.Need(t, program)
		}
	}
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func none() []netip.Addr { return nil }

// cloud makes this namespace a host with an uplink MTU of 1450, a container on docker0 with an MTU of 1500, and a
// server beyond a router. ICMP errors for oversized packets are dropped.
func cloud(t *testing.T) (container, server string) {
	t.Helper()
	linktest.Lock(t)
	container, router, server := linktest.Named(t, "c"), linktest.Named(t, "r"), linktest.Named(t, "s")
	run(t, strings.NewReplacer("CONTAINER", container, "ROUTER", router, "SERVER", server).Replace(`
		sysctl -qw net.ipv4.ip_forward=1
		ip link add docker0 type bridge
		ip addr add 10.99.0.1/24 dev docker0
		ip link set docker0 up
		ip link add c0 type veth peer name eth0 netns CONTAINER
		ip link set c0 master docker0 up
		ip -n CONTAINER addr add 10.99.0.2/24 dev eth0
		ip -n CONTAINER link set eth0 up
		ip -n CONTAINER route add default via 10.99.0.1
		ip link add eth0 mtu 1450 type veth peer name host netns ROUTER mtu 1450
		ip addr add 192.0.2.1/24 dev eth0
		ip link set eth0 up
		ip route add default via 192.0.2.254
		ip netns exec ROUTER sysctl -qw net.ipv4.ip_forward=1
		ip -n ROUTER addr add 192.0.2.254/24 dev host
		ip -n ROUTER link set host up
		ip -n ROUTER link add out type veth peer name eth0 netns SERVER
		ip -n ROUTER addr add 198.51.100.254/24 dev out
		ip -n ROUTER link set out up
		ip -n ROUTER route add 10.99.0.0/24 via 192.0.2.1
		ip -n SERVER addr add 198.51.100.1/24 dev eth0
		ip -n SERVER link set eth0 up
		ip -n SERVER route add default via 198.51.100.254
		quiet='table inet quiet { chain out { type filter hook output priority 0; meta l4proto icmp drop; }; }'
		nft "$quiet"
		ip netns exec ROUTER nft "$quiet"`))
	return container, server
}

// exchange sends 10 MB each way between a container and a server, and returns the first error of those who receive.
func exchange(t *testing.T, container, server string, within time.Duration) error {
	t.Helper()
	const size = 10 << 20
	var (
		l        net.Listener
		near     net.Conn
		err      error
		deadline = time.Now().Add(within)
	)
	linktest.In(t, server, func() { l, err = net.Listen("tcp4", "198.51.100.1:25") })
	linktest.Must(t, err)
	defer l.Close()
	linktest.In(t, container, func() { near, err = net.Dial("tcp4", "198.51.100.1:25") })
	linktest.Must(t, err)
	defer near.Close()
	far, err := l.Accept()
	linktest.Must(t, err)
	defer far.Close()
	done := make(chan error, 2)
	for _, c := range []net.Conn{near, far} {
		linktest.Must(t, c.SetDeadline(deadline))
		go func() { _, _ = c.Write(make([]byte, size)) }() // who receives finds out
		go func() {
			_, err := io.CopyN(io.Discard, c, size)
			done <- err
		}()
	}
	return errors.Join(<-done, <-done)
}

func TestNarrowWayOut(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	container, server := cloud(t)
	log := slog.New(slog.DiscardHandler)
	h := New(Config{Log: log, Addresses: none})
	st := h.Status()
	if len(st.Bridges) != 1 || st.Bridges[0].Clamped || st.Bridges[0].Uplink != "eth0" || st.Bridges[0].MTU != 1500 || st.Bridges[0].UplinkMTU != 1450 {
		t.Errorf("the bridges are %+v", st.Bridges)
	}
	if err := exchange(t, container, server, time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("nothing is in the way: %v", err)
	}
	linktest.Must(t, h.Close())

	h = New(Config{Log: log, Addresses: none, Clamp: []string{"docker*"}})
	linktest.Must(t, exchange(t, container, server, time.Minute))
	if b := h.Status().Bridges[0]; !b.Clamped || b.Count != 2 {
		t.Errorf("the bridge is %+v", b)
	}
	// nft must be able to reload its own listing of the rules.
	saved := filepath.Join(t.TempDir(), "rules")
	run(t, "nft list ruleset > "+saved+"; nft flush ruleset; nft -f "+saved)
	linktest.Must(t, h.Close())
	linktest.Must(t, exchange(t, container, server, time.Minute)) // while it is restarted
	h = New(Config{Log: log, Addresses: none})
	linktest.Must(t, h.Close())
	if left := run(t, "nft list tables"); strings.Contains(left, "overlayd") {
		t.Errorf("left are %s", left)
	}
}

// VXLAN creates no conntrack entries in either direction. Other traffic on the same port does.
func TestUntracked(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	linktest.Lock(t)
	other := linktest.Named(t, "peer")
	run(t, strings.ReplaceAll(`
		ip link add eth0 type veth peer name eth0 netns PEER
		ip addr add 192.0.2.1/24 dev eth0
		ip addr add 2001:db8::1/64 dev eth0 nodad
		ip link set eth0 up
		ip -n PEER addr add 192.0.2.2/24 dev eth0
		ip -n PEER addr add 192.0.2.3/24 dev eth0
		ip -n PEER addr add 2001:db8::2/64 dev eth0 nodad
		ip -n PEER link set eth0 up
		nft 'table inet theirs { chain in { type filter hook prerouting priority 0; ct state new counter; }; }'`, "PEER", other))
	const port = 4789
	at := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	h := New(Config{Log: slog.New(slog.DiscardHandler), Port: port, Addresses: func() []netip.Addr { return at }})
	there := []netip.Addr{netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("2001:db8::2")}
	exchange := func(port uint16) {
		t.Helper()
		for i := range at {
			own := linktest.UDP(t, netip.AddrPortFrom(at[i], port))
			var theirs *net.UDPConn
			linktest.In(t, other, func() { theirs = linktest.UDP(t, netip.AddrPortFrom(there[i], port)) })
			for _, c := range [][2]*net.UDPConn{{own, theirs}, {theirs, own}} {
				buf := make([]byte, 1)
				_, err := c[0].WriteTo(buf, c[1].LocalAddr())
				linktest.Must(t, err, c[1].SetReadDeadline(time.Now().Add(linktest.Patience)))
				_, err = c[1].Read(buf)
				linktest.Must(t, err)
			}
		}
	}
	exchange(port)
	if n := h.Status().Tracking.Entries; n != 0 {
		t.Errorf("VXLAN has %d entries", n)
	}
	exchange(port + 1)
	if n := h.Status().Tracking.Entries; n != 2 {
		t.Errorf("others have %d entries, not one of each family", n)
	}
	linktest.Must(t, h.Close())
	if left := run(t, "nft list tables"); strings.TrimSpace(left) != "table inet theirs" {
		t.Errorf("left are %s", left)
	}
}

func TestPredictable(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	run(t, `
		nft 'table ip good { chain out { type nat hook postrouting priority 100; oifname "eth0" masquerade fully-random; }; }'
		nft 'table inet bad { chain out { type nat hook postrouting priority 100; jump more; }; chain more { masquerade; }; }'
		iptables-nft -t nat -A POSTROUTING -s 10.1.0.0/16 -j MASQUERADE --random-fully
		ip6tables-nft -t nat -A POSTROUTING -j MASQUERADE --random-fully`)
	if got := strings.Join(hostfacts.Predictable(), ", "); got != "inet bad more" {
		t.Errorf("found %s", got)
	}
	run(t, `
		iptables-nft -t nat -A POSTROUTING -s 10.2.0.0/16 ! -o docker0 -j MASQUERADE
		ip6tables-nft -t nat -A POSTROUTING -s fd00::/64 -j MASQUERADE`)
	if got := strings.Join(hostfacts.Predictable(), ", "); got != "inet bad more, ip nat POSTROUTING, ip6 nat POSTROUTING" && got != "ip nat POSTROUTING, ip6 nat POSTROUTING, inet bad more" {
		t.Errorf("found %s", got)
	}
}

// Neighbour table usage is readable from any namespace, and includes the entries of other namespaces.
func TestNeighbors(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	entries := func() (sum uint32) {
		t.Helper()
		tables, err := ReadNeighbors()
		linktest.Must(t, err)
		if len(tables) != 2 {
			t.Fatalf("the tables are %+v", tables)
		}
		for _, n := range tables {
			sum += n.Entries
		}
		return sum
	}
	before := entries()
	run(t, `
		ip link add eth0 type veth peer name eth1
		ip link set eth0 up
		for i in $(seq 200); do echo "neigh add 192.0.2.$i dev eth0 lladdr 02:00:00:00:00:01 nud permanent"; done | ip -batch -`)
	if now := entries(); now < before+100 {
		t.Errorf("there were %d entries, and with 200 more there are %d", before, now)
	}

	h := newHost(Config{Log: slog.New(slog.DiscardHandler)})
	table := func(entries uint32, overflows uint64) hostfacts.State {
		return hostfacts.State{Neighbors: []Neighbors{{Name: "arp_cache", Entries: entries, Limit: 1024, Overflows: overflows}}}
	}
	if p := take(h, table(700, 3)); len(p) > 0 {
		t.Errorf("there is room, and the problems are %v", p)
	}
	if p := take(h, table(1000, 4)); p["neighbors_full"].Lost || !strings.Contains(p["neighbors_full"].String(), "net.ipv4.neigh.default.gc_thresh3=4096") || !p["neighbors_dropped"].Lost {
		t.Errorf("the problems are %v", p)
	}
}

// A duplicate address is reported until the conflict ends.
func TestTwins(t *testing.T) {
	if !linktest.Alone(t) {
		return
	}
	linktest.Lock(t)
	other := linktest.Named(t, "o")
	run(t, strings.ReplaceAll(`
		ip link add eth0 type veth peer name eth0 netns OTHER
		ip addr add 192.0.2.1/24 dev eth0
		ip link set eth0 up
		ip -n OTHER addr add 192.0.2.2/24 dev eth0
		ip -n OTHER link set eth0 up
		ip link add eth1 type veth peer name eth1 netns OTHER
		ip link set eth1 up`, "OTHER", other))
	h := newHost(Config{Log: slog.New(slog.DiscardHandler), Addresses: func() []netip.Addr {
		return []netip.Addr{netip.MustParseAddr("2001:db8::1"), netip.MustParseAddr("192.0.2.1")}
	}})
	told := func() string {
		h.FindDuplicates(t.Context())
		return take(h, hostfacts.State{})["address_shared"].String()
	}
	if f := told(); strings.Contains(f, "another machine") {
		t.Errorf("nobody else has the address, and %q is told", f)
	}
	run(t, "ip -n "+other+" addr add 192.0.2.1/24 dev eth0")
	mac := strings.TrimSpace(run(t, "ip netns exec "+other+" cat /sys/class/net/eth0/address"))
	linktest.Await(t, "word of the other machine", func() bool { f := told(); return strings.Contains(f, mac) && strings.Contains(f, "192.0.2.1") })
	run(t, "ip -n "+other+" addr del 192.0.2.1/24 dev eth0")
	if f := told(); strings.Contains(f, mac) {
		t.Errorf("it has another address now, and %q is told", f)
	}
	// A reply from this host's second interface is not a duplicate.
	run(t, "ip -n "+other+" addr add 192.0.2.1/24 dev eth0; ip link set eth1 address "+mac)
	if f := told(); strings.Contains(f, mac) {
		t.Errorf("the MAC address is one of this host, and %q is told", f)
	}
}
