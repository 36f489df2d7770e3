//go:build e2e

package interop

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/bench/testbed"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// TestPublishForms publishes ports in the forms of `docker run -p`, on a dual-stack network, and restarts the daemon.
func TestPublishForms(t *testing.T) {
	linktest.Need(t, "ip")
	linktest.Lock(t)
	hosts, _ := members(t, testbed.IPv4, 1, nil)
	join(t, hosts, 1)
	h := hosts[0]
	h.ctl("network", "create", network, "--subnet", "10.42.0.0/24", "--subnet", "fd00:42::/64")
	lan, one, two := linktest.Named(t, "lan"), linktest.Named(t, "one"), linktest.Named(t, "two")
	on(t, h.host, func() error {
		return exec.Command("sh", "-ec", strings.ReplaceAll(`ip link add lan0 type veth peer name eth0 netns LAN
			ip address add 203.0.113.1/24 dev lan0; ip address add 2001:db8:f::1/64 dev lan0 nodad; ip link set lan0 up
			ip -n LAN address add 203.0.113.2/24 dev eth0; ip -n LAN address add 2001:db8:f::2/64 dev eth0 nodad; ip -n LAN link set eth0 up`, "LAN", lan)).Run()
	})
	const four, six = "203.0.113.1:", "[2001:db8:f::1]:"
	reaches := func(netns, protocol, to string, want bool) {
		t.Helper()
		settled(t, fmt.Sprint(protocol, " to ", to), func() (ok bool, got string) {
			linktest.In(t, netns, func() { got = linktest.Ask(t, protocol, netip.MustParseAddrPort(to)) })
			return (got != "") == want, fmt.Sprintf("the answer is %q; want one: %v", got, want)
		})
	}

	text := h.ctl("endpoint", "add", network, "--netns", one, "--name", "one", "--publish", "80,0.0.0.0:8080:80/TCP", "--publish", "7000-7009:80",
		"--publish", "published=8443,target=80", "--publish", "10000-19999:20000-29999/udp", "--publish", "[::1]:8081:80")
	chosen := regexp.MustCompile(`Published ports: (\d+):80, `).FindStringSubmatch(text)
	if chosen == nil {
		t.Fatalf("the chosen port is not shown: %s", text)
	}
	h.ctl("endpoint", "add", network, "--netns", two, "--name", "two", "--publish", "[::]:8080:81", "--publish", "7000-7009:81")
	linktest.In(t, one, func() { linktest.Serve(t, 80); linktest.Serve(t, 29999) })
	linktest.In(t, two, func() { linktest.Serve(t, 81) })
	linktest.In(t, lan, func() { linktest.Serve(t, 80) })
	h.refuses([]string{"publish[1]", "19998/udp is already published to endpoint one"}, "endpoint", "update", network, "two", "--publish", "1-9:1-9", "--publish", "19998-20001:1-4/udp")
	h.refuses([]string{"at most 32768"}, "endpoint", "update", network, "one", "--publish", "30000-59999:30000-59999")

	check := func() {
		t.Helper()
		want := chosen[1] + ":80,0.0.0.0:8080:80,7000:80,8443:80,10000-19999:20000-29999/udp,[::1]:8081:80"
		settled(t, "the ports to be listed", func() (bool, string) {
			text := h.ctl("endpoint", "ls", network)
			return strings.Contains(text, want) && strings.Contains(text, "[::]:8080:81,7001:81"), text
		})
		for _, at := range []string{four, six} {
			for _, port := range []string{chosen[1], "8080", "7000", "7001", "8443"} {
				reaches(lan, "tcp", at+port, true)
			}
			reaches(lan, "udp", at+"19999", true)
		}
		on(t, h.host, func() error {
			for _, network := range []string{"tcp4", "tcp6"} {
				if l, err := net.Listen(network, ":8443"); err == nil {
					l.Close()
					t.Errorf("another program can take a published port by %s", network)
				}
			}
			return nil
		})
	}
	check()
	h.kill()
	h.start()
	check()
	sees(t, h.host, "[::1]:8443", "")
	sees(t, h.host, "[::1]:8081", "")

	h.ctl("endpoint", "update", network, "one", "--unpublish", "8080", "--unpublish", "15000-19999/udp")
	reaches(lan, "tcp", four+"8080", false)
	reaches(lan, "tcp", six+"8080", true)
	reaches(lan, "udp", six+"19999", false)

	// An internal network is closed in both directions and both families.
	servers := []string{"203.0.113.2:80", "[2001:db8:f::2]:80"}
	for _, server := range servers {
		reaches(two, "tcp", server, true)
	}
	h.ctl("network", "update", network, "--internal")
	for i, at := range []string{four, six} {
		reaches(two, "tcp", servers[i], false)
		reaches(two, "tcp", at+"8443", false)
		reaches(lan, "tcp", at+"8443", false)
	}
}
