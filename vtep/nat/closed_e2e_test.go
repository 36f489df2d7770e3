//go:build linux && e2e

package nat

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/internal/netfilter/ruleset"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// shell runs commands in a network namespace.
func shell(t *testing.T, netns, format string, args ...any) {
	t.Helper()
	linktest.In(t, netns, func() {
		script := fmt.Sprintf(format, args...)
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	})
}

// send sends the first packet of a connection and does not wait for an answer. An invalid from leaves the source to the kernel.
func send(t *testing.T, netns, protocol string, from, to netip.Addr, port uint16) {
	t.Helper()
	linktest.In(t, netns, func() {
		d := net.Dialer{Timeout: 20 * time.Millisecond}
		if from.IsValid() {
			d.LocalAddr = &net.UDPAddr{IP: from.AsSlice()}
		}
		if c, err := d.Dial(protocol, netip.AddrPortFrom(to, port).String()); err == nil {
			_, _ = c.Write([]byte("?")) // the caller checks what arrives
			c.Close()
		}
	})
}

// dropped repeats try until network i counts another drop for the reason.
func (w *world) dropped(t *testing.T, i int, reason forward.DropReason, what string, try func()) {
	t.Helper()
	count := func() (n uint64) {
		linktest.In(t, w.host, func() {
			counts, err := Counts(w.networks[i].Device)
			linktest.Must(t, err)
			n = counts[reason].Frames
		})
		return n
	}
	before := count()
	linktest.Await(t, fmt.Sprintf("drop as %v of %s", reason, what), func() bool { try(); return count() > before })
}

// routeInside gives the outside server routes to the networks.
func (w *world) routeInside(t *testing.T) {
	t.Helper()
	shell(t, w.outside, "ip route add 10.42.0.0/16 via %v; ip route add fd42::/16 via %v", hostOutside[0], hostOutside[1])
}

// addService gives the outside a further address, and the host a route to it.
func (w *world) addService(t *testing.T, a netip.Addr) {
	t.Helper()
	via, nodad := server[0], ""
	if a.Is6() {
		via, nodad = server[1], "nodad"
	}
	shell(t, w.outside, "ip address add %v dev eth0 %s", a, nodad)
	shell(t, w.host, "ip route add %v via %v", a, via)
	// Even without DAD, a work queue adds the local route of an IPv6 address. Until then a socket can bind to it, and gets nothing.
	linktest.In(t, w.outside, func() {
		linktest.Await(t, "local route", func() bool {
			routes, err := netlink.RouteGet(a.AsSlice())
			return err == nil && routes[0].Type == unix.RTN_LOCAL
		})
	})
}

// Only the host reaches a published port by 127.0.0.0/8, and containers can use that prefix neither as source nor as destination.
func TestLoopbackIsForTheHost(t *testing.T) {
	linktest.Need(t, "ip")
	w := newWorld(t)
	container, first, other := inside(0, 2), netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.9.9.9")
	ports := []netip.AddrPort{netip.AddrPortFrom(first, 8080), netip.AddrPortFrom(other, 8081), netip.AddrPortFrom(first, 8082)}
	for _, udp := range []bool{false, true} {
		for i, a := range []netip.Addr{first, other, {}} {
			w.networks[0].Published = append(w.networks[0].Published, Published{UDP: udp, Address: a, Port: ports[i].Port(), To: container[:], ToPort: 80})
		}
	}
	w.apply(t)
	serve(t, w.containers[0], 80)
	for netns, gateway := range map[string]netip.Addr{w.outside: hostOutside[0], w.containers[1]: inside(1, 1)[0]} {
		shell(t, netns, "ip address flush dev lo; echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet; ip route add 127.0.0.0/8 via %v", gateway)
	}
	for _, protocol := range []string{"tcp", "udp"} {
		for _, to := range ports {
			if answer(t, w.host, protocol, to.Addr(), to.Port()) == "" {
				t.Errorf("the host does not reach %v by %s", to, protocol)
			}
			if got := ask(t, w.outside, protocol, to.Addr(), to.Port()); got != "" {
				t.Errorf("%s reaches %v by %s", got, to, protocol)
			}
			w.dropped(t, 1, forward.LoopbackClosed, to.String(), func() { send(t, w.containers[1], protocol, netip.Addr{}, to.Addr(), to.Port()) })
		}
	}
	shell(t, w.containers[1], "ip address add %v/32 dev eth0", other)
	w.dropped(t, 1, forward.LoopbackClosed, "a loopback source", func() { send(t, w.containers[1], "udp", other, inside(1, 1)[0], 80) })
}

// Packets without a conntrack entry pass the host in no direction.
func TestStatelessPackets(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	w := newWorld(t)
	w.routeInside(t)
	w.apply(t)
	linktest.In(t, w.host, func() {
		linktest.NFT(t, "table inet raw { chain early { type filter hook prerouting priority raw; udp dport 99 notrack; }; }")
	})
	// SYN with FIN is invalid in every state. The checksum is of no account.
	invalid := func(netns string, to netip.Addr) {
		linktest.In(t, netns, func() {
			c, err := net.DialIP("ip:tcp", nil, &net.IPAddr{IP: to.AsSlice()})
			linktest.Must(t, err)
			defer c.Close()
			_, err = c.Write([]byte{0: 4, 3: 99, 12: 5 << 4, 13: 3, 19: 0})
			linktest.Must(t, err)
		})
	}
	untracked := func(netns string, to netip.Addr) { send(t, netns, "udp", netip.Addr{}, to, 99) }
	for f := range server {
		for kind, try := range map[string]func(string, netip.Addr){"invalid": invalid, "untracked": untracked} {
			for _, to := range []netip.Addr{server[f], inside(1, 2)[f]} {
				w.dropped(t, 0, forward.ConntrackInvalid, fmt.Sprint(kind, " packets to ", to), func() { try(w.containers[0], to) })
			}
			w.dropped(t, 0, forward.NotPublished, kind+" packets from outside", func() { try(w.outside, inside(0, 2)[f]) })
		}
	}
}

// Each prefix of a metadata service, other networks and unpublished ports are closed, by TCP and UDP and in both families. The
// metadata addresses belong to the test's own server.
func TestClosedInBothFamilies(t *testing.T) {
	linktest.Need(t, "ip")
	w := newWorld(t)
	w.routeInside(t)
	var services []netip.Addr
	for _, text := range []string{"169.254.169.254", "168.63.129.16", "100.100.100.200", "fd00:ec2::254", "fd20:ce::254"} {
		a := netip.MustParseAddr(text)
		w.addService(t, a)
		services = append(services, a)
	}
	container := inside(0, 2)
	w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}, {UDP: true, Port: 8080, To: container[:], ToPort: 80}}
	w.networks[1].Metadata = true
	w.apply(t)
	serve(t, w.outside, 80)
	serve(t, w.outside, 53)
	for _, a := range services {
		if answer(t, w.containers[0], "tcp", a, 53) == "" || answer(t, w.containers[1], "tcp", a, 80) == "" {
			t.Errorf("%v is closed on port 53, or to a network that may use it", a)
		}
	}
	for _, protocol := range []string{"tcp", "udp"} {
		closed := func(i int, reason forward.DropReason, netns string, to netip.Addr) {
			w.dropped(t, i, reason, fmt.Sprint(protocol, " to ", to), func() { send(t, netns, protocol, netip.Addr{}, to, 80) })
		}
		for _, a := range services {
			closed(0, forward.MetadataClosed, w.containers[0], a)
		}
		for _, a := range container { // whose port 80 is published, but only as port 8080 of the host
			closed(1, forward.OtherNetwork, w.containers[1], a)
			closed(0, forward.NotPublished, w.outside, a)
		}
	}
}

// Established connections leave the forward chain early, but not those that are older than a rule against them. The metadata addresses
// belong to the test's own server.
func TestClosedToEstablishedConnections(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	w := newWorld(t)
	w.routeInside(t)
	linktest.In(t, w.host, func() { // it turns conntrack on
		linktest.NFT(t, "table inet other { chain c { type filter hook forward priority 0; ct state new counter; }; }")
	})
	services := []netip.Addr{netip.MustParseAddr("169.254.169.254"), netip.MustParseAddr("fd20:ce::254")}
	flows := map[net.Conn]forward.DropReason{}
	establish := func(netns string, to netip.Addr, reason forward.DropReason) {
		var listener *net.UDPConn
		linktest.In(t, netns, func() { listener = linktest.UDP(t, netip.AddrPortFrom(to, 80)) })
		linktest.In(t, w.containers[0], func() {
			client, err := net.Dial("udp", listener.LocalAddr().String())
			linktest.Must(t, err)
			t.Cleanup(func() { client.Close() })
			deadline, buffer := time.Now().Add(linktest.Patience), make([]byte, 1)
			_, err = client.Write(buffer)
			linktest.Must(t, err, client.SetReadDeadline(deadline), listener.SetReadDeadline(deadline))
			_, from, err := listener.ReadFrom(buffer)
			linktest.Must(t, err)
			_, err = listener.WriteTo(buffer, from)
			linktest.Must(t, err)
			_, err = client.Read(buffer)
			linktest.Must(t, err)
			flows[client] = reason
		})
	}
	for f, service := range services {
		w.addService(t, service)
		establish(w.outside, service, forward.MetadataClosed)
		establish(w.containers[1], inside(1, 2)[f], forward.OtherNetwork)
	}
	linktest.In(t, w.host, func() { // a Table deletes no conntrack entries
		var table ruleset.Table
		_, err := table.WriteBridged(&ruleset.Spec{Networks: []ruleset.Network{{Device: w.networks[0].Device}, {Device: w.networks[1].Device}}})
		linktest.Must(t, err, table.Close())
	})
	for client, reason := range flows {
		w.dropped(t, 0, reason, fmt.Sprint("a flow to ", client.RemoteAddr()), func() {
			_, err := client.Write([]byte{1})
			linktest.Must(t, err)
		})
	}
}
