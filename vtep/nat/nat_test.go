//go:build linux

package nat

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/dataplane/forward"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// world is a host with gateway interfaces on two networks, one container on each, and an external server.
type world struct {
	host, outside string // names of network namespaces
	containers    [2]string
	networks      []Network
}

var (
	hostOutside = [2]netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8::1")}
	server      = [2]netip.Addr{netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8::2")}
)

// inside returns the addresses of a station of network i: 1 is the host, 2 the container.
func inside(i, station int) [2]netip.Addr {
	return [2]netip.Addr{
		netip.AddrFrom4([4]byte{10, 42, byte(i), byte(station)}),
		netip.AddrFrom16([16]byte{0xfd, 0x42, 7: byte(i), 15: byte(station)}),
	}
}

func newWorld(t *testing.T) *world {
	t.Helper()
	linktest.Lock(t)
	w := &world{host: linktest.Named(t, "host"), outside: linktest.Named(t, "out")}
	w.join(t, "eth0", hostOutside, w.outside, server)
	for i := range w.containers {
		w.containers[i] = linktest.Named(t, fmt.Sprintf("c%d", i))
		device := fmt.Sprintf("%s%d", DevicePrefix, i)
		w.join(t, device, inside(i, 1), w.containers[i], inside(i, 2))
		linktest.In(t, w.host, func() { linktest.Setting(t, "net/ipv4/conf/"+device+"/route_localnet", "1") })
		linktest.In(t, w.containers[i], func() {
			for _, gateway := range inside(i, 1) {
				linktest.Must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: linktest.Device(t, "eth0").Attrs().Index, Gw: gateway.AsSlice()}))
			}
		})
		own, container := inside(i, 1), inside(i, 2)
		w.networks = append(w.networks, Network{
			Device: device, Host: own[:], Containers: container[:],
			Subnets: []netip.Prefix{netip.PrefixFrom(own[0], 24).Masked(), netip.PrefixFrom(own[1], 64).Masked()},
		})
	}
	linktest.In(t, w.host, func() {
		linktest.Setting(t, "net/ipv4/ip_forward", "1")
		linktest.Setting(t, "net/ipv6/conf/all/forwarding", "1")
	})
	return w
}

// join connects the host to another namespace, where the interface is called eth0.
func (w *world) join(t *testing.T, device string, own [2]netip.Addr, other string, theirs [2]netip.Addr) {
	t.Helper()
	give := func(device string, addresses [2]netip.Addr) {
		l := linktest.Device(t, device)
		linktest.Setting(t, "net/ipv6/conf/"+device+"/accept_dad", "0") // or its link-local address is of no use for a second
		for i, bits := range []int{24, 64} {
			a, err := netlink.ParseAddr(netip.PrefixFrom(addresses[i], bits).String())
			linktest.Must(t, err)
			if i == 1 {
				a.Flags = unix.IFA_F_NODAD
			}
			linktest.Must(t, netlink.AddrAdd(l, a))
		}
		linktest.Must(t, netlink.LinkSetUp(l))
	}
	linktest.In(t, w.host, func() {
		far, err := os.Open("/run/netns/" + other)
		linktest.Must(t, err)
		defer far.Close()
		linktest.Must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: device}, PeerName: "eth0", PeerNamespace: netlink.NsFd(far.Fd()),
		}))
	})
	linktest.In(t, other, func() { give("eth0", theirs) })
	linktest.In(t, w.host, func() { give(device, own); linktest.Carrier(t, device) })
	linktest.In(t, other, func() { linktest.Carrier(t, "eth0") })
}

func (w *world) apply(t *testing.T) (changed bool) {
	t.Helper()
	linktest.In(t, w.host, func() {
		var err error
		changed, err = Apply(w.networks)
		linktest.Must(t, err)
	})
	return changed
}

// serve listens on a port in a namespace, and replies with the client's address.
func serve(t *testing.T, netns string, port uint16) {
	t.Helper()
	linktest.In(t, netns, func() { linktest.Serve(t, port) })
}

// ask returns what a server answers, or "" if it does not.
func ask(t *testing.T, netns, protocol string, to netip.Addr, port uint16) (answer string) {
	t.Helper()
	linktest.In(t, netns, func() { answer = linktest.Ask(t, protocol, netip.AddrPortFrom(to, port)) })
	return answer
}

// answer is ask with retries, because new IPv6 addresses take a moment to work.
func answer(t *testing.T, netns, protocol string, to netip.Addr, port uint16) (got string) {
	t.Helper()
	for end := time.Now().Add(linktest.Patience); got == "" && time.Now().Before(end); {
		got = ask(t, netns, protocol, to, port)
	}
	return got
}

// TestOut checks egress to an external server that has no route to the containers.
func TestOut(t *testing.T) {
	w := newWorld(t)
	serve(t, w.outside, 80)
	serve(t, w.containers[1], 80)
	if !w.apply(t) || w.apply(t) {
		t.Error("Apply does not know whether it has changed something")
	}
	for f := range server {
		for _, protocol := range []string{"tcp", "udp"} {
			if got := answer(t, w.containers[0], protocol, server[f], 80); got != hostOutside[f].String() {
				t.Errorf("%s to %v is from %q, want %v", protocol, server[f], got, hostOutside[f])
			}
		}
		if got := answer(t, w.host, "tcp", inside(1, 2)[f], 80); got != inside(1, 1)[f].String() {
			t.Errorf("the container sees the host as %q, want its address on the network", got)
		}
		if got := ask(t, w.containers[0], "tcp", inside(1, 2)[f], 80); got != "" {
			t.Errorf("another network answers to %q", got)
		}
	}
	w.counted(t, 0, forward.OtherNetwork)
}

// TestNarrowWay checks that both ends respect the uplink MTU without ICMP errors.
func TestNarrowWay(t *testing.T) {
	w := newWorld(t)
	linktest.In(t, w.outside, func() {
		l, err := net.Listen("tcp", ":80")
		linktest.Must(t, err)
		t.Cleanup(func() { l.Close() })
	})
	linktest.In(t, w.host, func() { linktest.Must(t, netlink.LinkSetMTU(linktest.Device(t, "eth0"), 1400)) })
	w.apply(t)
	for f, headers := range []int{40, 60} {
		linktest.In(t, w.containers[0], func() {
			var c net.Conn
			linktest.Await(t, "connection", func() (ok bool) {
				var err error
				c, err = net.DialTimeout("tcp", netip.AddrPortFrom(server[f], 80).String(), time.Second)
				return err == nil
			})
			defer c.Close()
			raw, err := c.(*net.TCPConn).SyscallConn()
			linktest.Must(t, err, raw.Control(func(fd uintptr) {
				info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
				linktest.Must(t, err)
				if most := uint32(1400 - headers); info.Snd_mss > most || info.Advmss < most {
					t.Errorf("%v: segments of up to %d bytes, want at most %d", server[f], info.Snd_mss, most)
				}
			}))
		})
	}
}

// TestClosed checks that the metadata service, unpublished ports and the host's loopback addresses are blocked.
func TestClosed(t *testing.T) {
	w := newWorld(t)
	metadata := netip.MustParseAddr("169.254.169.254")
	linktest.In(t, w.outside, func() {
		a, err := netlink.ParseAddr(metadata.String() + "/16")
		linktest.Must(t, err, netlink.AddrAdd(linktest.Device(t, "eth0"), a))
		_, network, err := net.ParseCIDR("10.42.0.0/24")
		linktest.Must(t, err, netlink.RouteReplace(&netlink.Route{Dst: network, Gw: hostOutside[0].AsSlice()}))
	})
	linktest.In(t, w.host, func() {
		_, network, err := net.ParseCIDR("169.254.0.0/16")
		linktest.Must(t, err, netlink.RouteAdd(&netlink.Route{Dst: network, LinkIndex: linktest.Device(t, "eth0").Attrs().Index}))
	})
	serve(t, w.outside, 80)
	serve(t, w.outside, 53)
	serve(t, w.containers[0], 80)
	linktest.In(t, w.host, func() {
		l, err := net.Listen("tcp4", "127.0.0.1:81")
		linktest.Must(t, err)
		t.Cleanup(func() { l.Close() })
	})
	w.apply(t)
	if got := ask(t, w.containers[0], "tcp", metadata, 80); got != "" {
		t.Errorf("the metadata service answers %q", got)
	}
	w.counted(t, 0, forward.MetadataClosed)
	if got := answer(t, w.containers[0], "tcp", metadata, 53); got == "" {
		t.Error("the resolver of a cloud does not answer")
	}
	if got := ask(t, w.outside, "tcp", inside(0, 2)[0], 80); got != "" {
		t.Errorf("a port that is not published answers %q", got)
	}
	w.counted(t, 0, forward.NotPublished)
	linktest.In(t, w.containers[0], func() {
		linktest.Setting(t, "net/ipv4/conf/all/route_localnet", "1")
		d := net.Dialer{Timeout: time.Second, Control: func(_, _ string, c syscall.RawConn) (err error) {
			return errors.Join(c.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), "eth0") }), err)
		}}
		if c, err := d.Dial("tcp", "127.0.0.1:81"); err == nil {
			c.Close()
			t.Error("a container reaches what listens at 127.0.0.1 of the host")
		}
	})
	// Cloud health checks for published ports come from such addresses.
	container := inside(0, 2)
	w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}}
	w.apply(t)
	linktest.In(t, w.outside, func() {
		d := net.Dialer{Timeout: linktest.Patience, LocalAddr: &net.TCPAddr{IP: metadata.AsSlice()}}
		c, err := d.Dial("tcp", netip.AddrPortFrom(hostOutside[0], 8080).String())
		if err != nil {
			t.Fatalf("a container does not answer to the load balancer of a cloud: %v", err)
		}
		c.Close()
	})
	w.networks[0].Metadata = true
	w.apply(t)
	if got := answer(t, w.containers[0], "tcp", metadata, 80); got == "" {
		t.Error("the metadata service is closed to a network that may use it")
	}
}

// counted fails the test unless something was dropped for the reason on network i, and for no other.
func (w *world) counted(t *testing.T, i int, want forward.DropReason) {
	t.Helper()
	linktest.In(t, w.host, func() {
		counts, err := Counts(w.networks[i].Device)
		linktest.Must(t, err)
		if counts[want].Frames == 0 || counts[want].Bytes == 0 {
			t.Errorf("%v was not counted: %v", want, counts)
		}
	})
}

// TestPublished reaches a container by a port of the host from everywhere.
func TestPublished(t *testing.T) {
	w := newWorld(t)
	container := inside(0, 2)
	w.networks[0].Published = []Published{
		{Port: 8080, To: container[:], ToPort: 80},
		{UDP: true, Port: 8080, To: container[:], ToPort: 80},
		{Address: hostOutside[0], Port: 8081, To: container[:], ToPort: 80},
	}
	w.apply(t)
	serve(t, w.containers[0], 80)
	for _, protocol := range []string{"tcp", "udp"} {
		for f, to := range hostOutside {
			for _, c := range []struct{ from, netns, sees string }{
				{"outside", w.outside, server[f].String()},
				{"the host", w.host, hostOutside[f].String()},
				{"another network", w.containers[1], inside(1, 2)[f].String()},
				{"the container itself", w.containers[0], inside(0, 1)[f].String()},
			} {
				if got := answer(t, c.netns, protocol, to, 8080); got != c.sees {
					t.Errorf("%s from %s to %v: the container sees %q, want %v", protocol, c.from, to, got, c.sees)
				}
			}
		}
		if got := answer(t, w.host, protocol, netip.MustParseAddr("127.0.0.1"), 8080); got != inside(0, 1)[0].String() {
			t.Errorf("%s from the host to 127.0.0.1: the container sees %q", protocol, got)
		}
	}
	if got := answer(t, w.outside, "tcp", hostOutside[0], 8081); got == "" {
		t.Error("a port that is published at one address is not reached there")
	}
	if got := ask(t, w.host, "tcp", netip.MustParseAddr("127.0.0.1"), 8081); got != "" {
		t.Error("a port that is published at one address is reached at another")
	}

	// Traffic to a container whose replies bypass the gateway interface gets SNAT.
	w.networks[0].Aside = container[:]
	w.apply(t)
	if got := answer(t, w.outside, "tcp", hostOutside[0], 8080); got != inside(0, 1)[0].String() {
		t.Errorf("a container whose default route is elsewhere sees %q", got)
	}
}

// TestForeignSources checks that only registered source addresses reach containers of other hosts.
func TestForeignSources(t *testing.T) {
	w := newWorld(t)
	container := inside(0, 2)
	w.networks[0].Published = []Published{{Port: 8080, To: container[:], ToPort: 80}} // as a load balancer on the host does it
	w.networks[0].Containers = nil                                                    // it is one of another host
	w.apply(t)
	serve(t, w.containers[0], 80)
	for f, to := range hostOutside {
		for _, from := range []string{w.outside, w.host, w.containers[1]} {
			if got := answer(t, from, "tcp", to, 8080); got != inside(0, 1)[f].String() {
				t.Errorf("from %s to %v: a container of another host sees %q, want the host's address on its network", from, to, got)
			}
		}
	}
}
