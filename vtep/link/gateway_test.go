//go:build linux

package link

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A host that starts forwarding still accepts router advertisements, and its transit veths stay silent.
func TestStartForwarding(t *testing.T) {
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "ovl-42"}))
	linktest.Setting(t, "net/ipv6/conf/eth0/accept_ra", "1")
	linktest.Setting(t, "net/ipv6/conf/ovl-42/accept_ra", "0")
	for _, six := range []bool{false, true} {
		for _, want := range []bool{true, false} {
			if changed, err := StartForwarding(six); err != nil || changed != want {
				t.Errorf("IPv6 %v: %v, %v, want %v", six, changed, err, want)
			}
		}
	}
	for name, want := range map[string]string{
		"ipv4/ip_forward": "1", "ipv6/conf/all/forwarding": "1", "ipv4/conf/ovl-42/forwarding": "0", "ipv6/conf/ovl-42/forwarding": "0",
		"ipv6/conf/eth0/accept_ra": "2", "ipv6/conf/ovl-42/accept_ra": "0",
	} {
		got, err := os.ReadFile("/proc/sys/net/" + name)
		if err != nil || strings.TrimSpace(string(got)) != want {
			t.Errorf("%s is %s, %v, want %s", name, got, err, want)
		}
	}
}

// Only routes that would be ambiguous with the network's route conflict with it.
func TestShadowedRoute(t *testing.T) {
	linktest.Enter(t)
	linktest.Must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "ovh-42"}))
	for _, name := range []string{"eth0", "ovh-42"} {
		linktest.Must(t, SetUp(name))
	}
	linktest.Must(t, AddAddress("eth0", netip.MustParsePrefix("192.0.2.1/24")), AddAddress("ovh-42", netip.MustParsePrefix("10.42.0.9/24")))
	route := func(to, by string) {
		_, dst, err := net.ParseCIDR(to)
		linktest.Must(t, err, netlink.RouteAdd(&netlink.Route{Dst: dst, Gw: net.ParseIP(by), LinkIndex: linktest.Device(t, "eth0").Attrs().Index}))
	}
	route("10.0.0.0/8", "192.0.2.2")
	route("10.43.0.128/25", "192.0.2.2")
	route("10.44.0.0/24", "192.0.2.2")
	route("10.45.0.0/16", "")
	for _, fullTunnel := range []string{"0.0.0.0/1", "128.0.0.0/1", "8.0.0.0/6"} {
		route(fullTunnel, "")
	}
	if got := RouteOverlapping(netip.MustParsePrefix("172.16.0.0/24")); got != "" {
		t.Errorf("%q counts as a route to the subnet", got)
	}
	for subnet, want := range map[string]string{
		"10.42.0.0/24": "", "10.46.0.0/24": "", "10.43.0.0/24": "10.43.0.128/25", "10.44.0.0/24": "10.44.0.0/24", "10.45.3.0/24": "10.45.0.0/16",
	} {
		if got := ShadowedRoute(netip.MustParsePrefix(subnet), "ovh-42"); want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: %q is in the way, want %q", subnet, got, want)
		}
	}
	reserved := &netlink.Route{Dst: netOf(netip.MustParsePrefix("10.42.0.255/32")), Type: unix.RTN_UNREACHABLE, Protocol: routeProtocol}
	linktest.Must(t, netlink.RouteAdd(reserved))
	for device, conflicts := range map[string]bool{"ovh-42": false, "ovh-*": false, "ovh-4": true, "eth*": true} {
		if got := ShadowedRoute(netip.MustParsePrefix("10.42.0.0/24"), device); (got != "") != conflicts {
			t.Errorf("on %s, %q is in the way of a reserved subnet", device, got)
		}
	}
}

// A reserved port cannot be bound by others, and a conflict names the port's owner.
func TestReservePort(t *testing.T) {
	linktest.Enter(t)
	all := netip.MustParseAddrPort("0.0.0.0:8080")
	for _, udp := range []bool{false, true} {
		c, err := ReservePort(udp, all)
		linktest.Must(t, err)
		if _, err := ReservePort(udp, netip.MustParseAddrPort("127.0.0.1:8080")); err == nil || !strings.Contains(err.Error(), "is taken by ") {
			t.Errorf("UDP %v: a port that is taken: %v", udp, err)
		}
		linktest.Must(t, c.Close())
		if c, err = ReservePort(udp, all); err != nil {
			t.Errorf("UDP %v: a port that is free again: %v", udp, err)
		} else {
			linktest.Must(t, c.Close())
		}
	}
	// TIME_WAIT sockets of a stopped server do not block the reservation.
	l, err := net.Listen("tcp4", "127.0.0.1:8080")
	linktest.Must(t, err)
	client, err := net.Dial("tcp", "127.0.0.1:8080")
	linktest.Must(t, err)
	server, err := l.Accept()
	linktest.Must(t, err, l.Close(), server.Close())
	_, _ = client.Read(make([]byte, 1)) // the end
	linktest.Must(t, client.Close())
	c, err := ReservePort(false, all)
	linktest.Must(t, err)
	linktest.Must(t, c.Close())
}
