//go:build e2e

package route_test

import (
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/overlayd/overlayd/internal/kernel/route"
	"github.com/overlayd/overlayd/internal/kernel/rtnl"
	"github.com/overlayd/overlayd/vtep/link/linktest"
)

func TestEntries(t *testing.T) {
	linktest.Need(t, "ip")
	linktest.Enter(t)
	ip := exec.Command("sh", "-c", "echo 0 >/proc/sys/net/ipv4/nexthop_compat_mode && ip -batch -")
	ip.Stdin = strings.NewReader(`link add eth0 index 10 up type veth peer name eth1 index 11
link set eth1 up
address add 192.0.2.1/24 dev eth0
address add 198.51.100.1/24 dev eth1
route add default via 192.0.2.9 table 5
route add 203.0.113.0/25 nexthop via 192.0.2.9 nexthop dev eth1
nexthop add id 1 via 192.0.2.9 dev eth0
nexthop add id 2 via 198.51.100.9 dev eth1
nexthop add id 3 group 1/2
route add 203.0.113.128/25 nhid 3
rule add from 192.0.2.1 lookup 5
route add blackhole 10.0.0.0/8
route add 2001:db8::/32 dev eth1
`)
	if out, err := ip.CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
	for to, want := range map[string]string{
		"0.0.0.0/0":        "[{{0.0.0.0/0 5} [{10 true}]}]",
		"203.0.113.0/25":   "[{{203.0.113.0/25 254} [{10 true} {11 false}]}]",
		"203.0.113.128/25": "[{{203.0.113.128/25 254} [{10 true} {11 true}]}]",
		"10.0.0.0/8":       "[]",
		"2001:db8::/32":    "[{{2001:db8::/32 254} [{11 false}]}]",
	} {
		if got, err := route.Entries(func(p netip.Prefix) bool { return p.String() == to }); err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: %v, %v, want %s", to, got, err, want)
		}
	}
	for flow, want := range map[route.Flow]string{
		{Dst: netip.MustParseAddr("198.51.100.7")}:                                        "11 {198.51.100.0/24 254} <nil>",
		{Src: netip.MustParseAddr("192.0.2.1"), Dst: netip.MustParseAddr("198.51.100.7")}: "10 {0.0.0.0/0 5} <nil>",
		{Dst: netip.MustParseAddr("2001:db8::7")}:                                         "11 {2001:db8::/32 254} <nil>",
	} {
		var c rtnl.Conn
		got := fmt.Sprint(route.Match(&c, flow))
		c.Close()
		if got != want {
			t.Errorf("%+v matches %s, want %s", flow, got, want)
		}
	}
}
