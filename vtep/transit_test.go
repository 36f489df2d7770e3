//go:build e2e

package vtep

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/vtep/link/linktest"
)

// A host that forwards only for its containers routes for nobody else, until its operator turns forwarding on.
func TestHostIsNoRouter(t *testing.T) {
	linktest.Need(t, "ip", "nft")
	c := newCluster(t)
	host, neighbour := c.on(t, 0), c.on(t, 1)
	shell := func(format string, args ...any) {
		t.Helper()
		if out, err := exec.Command("sh", "-ec", fmt.Sprintf(format, args...)).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", format, err, out)
		}
	}
	sysctls := []string{"net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"}
	value := func(name string) (text string) {
		host(func() {
			b, err := os.ReadFile("/proc/sys/" + name)
			linktest.Must(t, err)
			text = strings.TrimSpace(string(b))
		})
		return text
	}
	far := linktest.Named(t, "far")
	servers := []netip.Addr{netip.MustParseAddr("203.0.113.2"), netip.MustParseAddr("2001:db8:f::2")}
	host(func() {
		for _, name := range sysctls {
			linktest.Setting(t, name, "0")
		}
		shell(`ip link add far0 type veth peer name eth0 netns %s; ip link set far0 up
			ip address add 203.0.113.1/24 dev far0; ip address add 2001:db8:f::1/64 dev far0 nodad`, far)
	})
	linktest.In(t, far, func() {
		shell(`ip link set eth0 up; ip address add 203.0.113.2/24 dev eth0; ip address add 2001:db8:f::2/64 dev eth0 nodad
			ip route add default via 203.0.113.1; ip route add default via 2001:db8:f::1`)
		linktest.Carrier(t, "eth0")
		linktest.Serve(t, 80)
	})
	ends := [][2]netip.Addr{underlays["IPv4"], underlays["IPv6"]}
	c.open(t, 0)
	for f, server := range servers {
		neighbour(func() { shell("ip route add %v via %v", server, ends[f][0]) })
		speaks(t, c.within(t, 0), "tcp", server, 80, server.Prev())
		neighbour(func() {
			if got := linktest.Ask(t, "tcp", netip.AddrPortFrom(server, 80)); got != "" {
				t.Errorf("the host routes from %s to %v", got, server)
			}
		})
		if got := value(sysctls[f]); got == "1" {
			t.Errorf("%s is 1, so Docker would not close FORWARD", sysctls[f])
		}
	}
	host(func() {
		if text := linktest.NFT(t, "list counter inet overlayd-nat transit_closed"); strings.Contains(text, "packets 0 ") {
			t.Errorf("the drops are not counted: %s", text)
		}
		linktest.Setting(t, sysctls[1], "1")
	})
	speaks(t, neighbour, "tcp", servers[1], 80, ends[1][1])

	detach := func() { c.hosts[0].must(request{Op: "detach", Name: "blue", ID: hostPort(0).ID}) }
	detach()
	if four, six := value(sysctls[0]), value(sysctls[1]); four != "0" || six != "1" {
		t.Errorf("without networks, forwarding is %s for IPv4 and %s for IPv6; want only the operator's", four, six)
	}

	// A host may route by the settings of single interfaces.
	host(func() {
		shell("for f in /proc/sys/net/ipv4/conf/*/forwarding; do case $f in */all/*) ;; *) echo 1 >$f; esac; done")
	})
	c.open(t, 0)
	speaks(t, neighbour, "tcp", servers[0], 80, ends[0][1])
}
